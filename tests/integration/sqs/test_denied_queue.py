"""Many messages behind a queue that the service denies: what that costs, and what others of the sink notice.

The same could happen behind a missing topic or a stream of a wrong type, and with messages that are written meanwhile.
"""

from __future__ import annotations

import json
import time
from typing import Any

import pytest

from tests.harness.outbox import Outbox
from tests.servers.base import wait_until
from tests.servers.sqs_answers import Call, Fault
from tests.servers.sqs_stub import SqsStub

FAILURES = "select max(failures) from relay.destinations"
MANY = 20_000
SAMPLES = 10


def updates(outbox: Outbox) -> int:
    outbox.sql("select pg_stat_force_next_flush()")
    number: int = outbox.sql("select pg_stat_get_tuples_updated('relay.outbox'::regclass)")[0][0]
    return number


def deny(call: Call) -> Fault | None:
    return Fault("AccessDenied", 403) if call.queue == "denied" else None


def fill(outbox: Outbox) -> None:
    outbox.sql(
        "insert into relay.outbox (kind, payload, headers)"
        " select 'made', to_json(n), '{\"queue\": \"denied\"}' from generate_series(1, %s) n",
        MANY,
    )


def send_to_another_queue(outbox: Outbox, stub: SqsStub) -> None:
    for number in range(SAMPLES):
        outbox.insert(1, payload=str(number), headers=json.dumps({"queue": "open"}))
        wait_until(lambda number=number: str(number) in stub.bodies("open"))  # type: ignore[misc]


@pytest.mark.parametrize("queue", ["denied", "{header.queue}"])
@pytest.mark.one_case
def test_a_denied_queue_costs_two_writes_a_row_and_two_calls_a_probe(
    outbox: Outbox, sqs_stub: SqsStub, queue: str
) -> None:
    sqs_stub.on_send = deny
    sink: dict[str, Any] = {"type": "sqs", "queue": queue, "client": sqs_stub.client, "batch_messages": 1000}
    outbox.configure({"main": sink})
    with outbox.relay() as relay:
        before, called = updates(outbox), len(sqs_stub.sends())
        filled_at = time.monotonic()
        fill(outbox)
        wait_until(lambda: outbox.count(table="destinations"))
        wait_until(lambda: outbox.run_relay("status", "--check").returncode == 3, timeout=30)
        if queue != "denied":
            wait_until(lambda: outbox.count("run_at = 'infinity'") >= MANY - 1, timeout=30)
        check = outbox.run_relay("status", "--check").stderr
        for words in ('destination "denied" is unavailable for ', "AccessDenied", "messages that wait: "):
            assert words in check
        probes = 8
        for _ in range(probes if queue != "denied" else 0):
            failed = outbox.sql(FAILURES)
            outbox.sql("update relay.destinations set retry_at = now()")
            wait_until(lambda failed=failed: outbox.sql(FAILURES) != failed)  # type: ignore[misc]
        wait_until(lambda: outbox.count(table="claims") == 0)
        seconds, calls = time.monotonic() - filled_at, len(sqs_stub.sends()) - called
        if queue != "denied":
            # By itself a probe goes at most after 0.5, 1, 2, 4, 5, … seconds. A second call follows each.
            assert calls <= 3 + 2 * (probes + seconds / 2)
            assert updates(outbox) - before <= 2 * MANY + 20 * calls
            assert outbox.count("run_at is null") <= 10, "claims need not step over the messages that wait"
            send_to_another_queue(outbox, sqs_stub)
        else:
            assert calls <= 10 + seconds * 4
            assert updates(outbox) - before <= 2 * 1000 + 20 * calls
        assert outbox.count("attempts > 0") == 0
        assert relay.metric("relay_messages_total", outcome="dead") == 0
