"""Sends 20,000 messages to one broker while relays are killed and the broker restarts, and counts what arrived.

To add a sink, subclass `RestartedBroker` in `tests/harness/restarted_brokers.py`.
"""

from __future__ import annotations

import json
import random
from abc import abstractmethod
from collections import defaultdict
from contextlib import ExitStack
from itertools import pairwise
from pathlib import Path
from typing import NamedTuple

import psycopg

from tests.crash.__main__ import COMMON, HEAD, drain, out_of_order
from tests.crash.brokers import Broker, Copy
from tests.crash.relays import LEASE_S, Launch, Relays
from tests.servers.base import wait_until

MESSAGES = 20_000
ROUNDS = 10
"""The messages are written in so many equal parts. A relay is killed in each round but the last."""
RESTARTS = (2, 6)
"""The rounds in which the broker restarts."""
KEYS = 200
WRITE = f"""
insert into relay.outbox (kind, key, payload)
select 'crash', 'k' || n %% {KEYS}, json_build_array(n, 'k' || n %% {KEYS}) from generate_series(%s::int, %s::int) n
returning (payload ->> 0)::int, message_id::text
"""


class RestartedBroker(Broker):
    """A broker that can crash and come back. `held` gives each copy with its `id`; see `copy_of`.

    Messages have the kind "crash", one of 200 keys, and the payload `[number, key]`.
    """

    send_s = 2

    @abstractmethod
    def start(self, stack: ExitStack) -> None:
        """Start the server, and leave its end to `stack`."""

    @abstractmethod
    def restart(self) -> None:
        """Kill the server, and start it again on the same port with what it had stored."""


def copy_of(payload: bytes | str, message_id: str, at: float = 0.0) -> Copy:
    """Return the copy with this payload. `message_id` is the idempotency key that a consumer sees."""
    number, key = json.loads(payload)
    return Copy(number, key, at, message_id)


class Count(NamedTuple):
    """The result of a run, in messages unless it says otherwise."""

    lost: int
    wrong_id: int
    """Copies that lack the `message_id` of their row, or were never written."""
    out_of_order: int
    """First copies that came after a later message of their key; 0 for a sink without order."""
    duplicates: int
    forbidden_duplicates: int
    """Duplicates that the broker should have dropped, or that were sent although nothing had failed."""
    failed_attempts: int
    """Log events about a message that is retried or dead."""
    killed_holding: int
    """Kills of a relay that held messages."""


def run(broker: RestartedBroker, url: str, folder: Path) -> Count:
    """Start the broker and two relays on the empty outbox at `url`, go through the rounds, and count."""
    launch = Launch(folder / "relay.toml", {"RELAY_DATABASE_URL": url})
    written: dict[int, str] = {}
    part = MESSAGES // ROUNDS
    with ExitStack() as stack:
        broker.start(stack)
        common = COMMON.format(send=broker.send_s, lease=LEASE_S * broker.send_s)
        route = f'[[routes]]\nkind = "crash"\nsink = "{broker.name}"\n'
        launch.file.write_text(HEAD + broker.configuration() + common + route, encoding="utf-8")
        conn = stack.enter_context(psycopg.connect(url, autocommit=True))

        def write() -> None:
            written.update(conn.execute(WRITE.encode(), [len(written) + 1, len(written) + part]).fetchall())

        with Relays(url, [launch] * 2, random.Random(1)) as relays:
            for number in range(1, ROUNDS):
                write()
                # So each fault meets a relay that is sending.
                _await_progress(relays)
                if number in RESTARTS:
                    broker.restart()
                    _await_progress(relays)
                relays.kill()
            drain(relays)
            before = len(relays.log())
            write()
            drain(relays)
            log = relays.log()
        assert not relays.ended, log[-4000:]
        held = broker.held()

    # On a busy machine a send can time out without any fault of ours.
    calm = not any(code in log[before:] for code in ('"sink_unavailable"', '"claim_lost"'))
    times = defaultdict[int, list[float]](list)
    for copy in held:
        times[copy.number].append(copy.at)
    forbidden = sum(
        (broker.exact and second - first < broker.forgets_s) or (calm and number > MESSAGES - part)
        for number, copies in times.items()
        for first, second in pairwise(copies)
    )
    return Count(
        lost=len(written.keys() - times.keys()),
        wrong_id=sum(written.get(copy.number) != copy.id for copy in held),
        out_of_order=out_of_order(held) if broker.ordered else 0,
        duplicates=len(held) - len(times),
        forbidden_duplicates=forbidden,
        failed_attempts=sum(log.count(f'"{code}"') for code in ("messages_failed", "message_dead", "sink_failed")),
        killed_holding=relays.killed_holding,
    )


def _await_progress(relays: Relays) -> None:
    """Wait until the relays have delivered something more, or everything."""
    left = relays.backlog()
    wait_until(lambda: relays.backlog() <= max(left - 20, 0), timeout=120, interval=0.01, what="a delivery")
