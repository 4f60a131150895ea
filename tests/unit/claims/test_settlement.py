"""What is written back for what a sink said of each message: which are delivered, tried again, dead, or wait."""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping, Sequence
from typing import Any
from uuid import uuid4

import pytest

from relay.claims.claim import Claim, Row, messages_of
from relay.claims.outages.destinations import Destinations
from relay.claims.settlement import UNCOUNTED_RETRY_S, FailedRow, Settlement, StuckKey, decide
from relay.config.load import load
from sinks.base import ARRIVED, DELIVERED, Defer, Outcome, Reject, Retry
from tests.unit.claims.rows import row

HERE = Defer("down")
"""Of the whole sink."""


def claim(*keys: str | None, ordered: bool = True, limits: Mapping[str, int] | None = None, **columns: Any) -> Claim:
    """A claim of messages with these keys, whose ids begin at 1; the message with id n is in shard 10 + n.

    Args:
        limits: up to which id a stuck key may be sent.
    """
    limits = limits or {}
    rows = [
        row(id=number, key=key, shard=10 + number if ordered else None, send_limit=limits.get(key or ""), **columns)
        for number, key in enumerate(keys, start=1)
    ]
    messages = messages_of(rows, {})
    return Claim(uuid4(), "main", rows, messages, claimed_us=0, ordered=ordered, has_stuck_key=bool(limits))


def ids(rows: Iterable[Row]) -> list[int]:
    return [one.id for one in rows]


def failed(found: Iterable[FailedRow]) -> list[tuple[int, str]]:
    return [(one.row.id, one.reason) for one in found]


def decided(
    claim: Claim, outcomes: Sequence[Outcome], *, destinations: Destinations | None = None, **keys: Any
) -> Settlement:
    sink = {"type": "memory", "max_attempts": 3, **keys}
    environment = {"RELAY_DATABASE_URL": "postgresql://relay@db/app", "RELAY_SINKS": json.dumps({"main": sink})}
    settings = load(None, environment).sinks["main"]
    return decide(claim, outcomes, settings, destinations or Destinations())


def test_a_message_without_a_key_orders_nothing() -> None:
    found = decided(claim(None, None, None, None), [Retry("no", 5.0), Reject("bad"), ARRIVED, DELIVERED])
    assert (failed(found.retry), found.retry[0].after) == ([(1, "no")], 5.0)
    assert failed(found.dead) == [(2, "bad")]
    assert (ids(found.delivered), ids(found.arrived)) == ([3, 4], [3])
    assert (found.stuck_keys, found.waiting, found.uncounted) == ([], [], {})


def test_a_key_orders_nothing_where_no_order_is_promised() -> None:
    found = decided(claim("a", "a", ordered=False), [Retry("no"), DELIVERED])
    assert (failed(found.retry), ids(found.delivered), found.stuck_keys) == ([(1, "no")], [2], [])


def test_what_follows_the_first_undelivered_message_of_a_key_waits() -> None:
    """Even what the sink delivered: it stays, and is sent again in its order."""
    first = claim("a", "a", "b", "a", attempt=2)
    found = decided(first, [Retry("no", 7.0), DELIVERED, DELIVERED, Reject("bad")])
    assert found.stuck_keys == [StuckKey(first.rows[0], "no", attempts=2, after=7.0, traced=Retry("no", 7.0))]
    assert found.waiting == [first.rows[1], first.rows[3]]
    assert (ids(found.delivered), found.dead, failed(found.failed())) == ([3], [], [(1, "no")])


@pytest.mark.parametrize(("attempts", "own", "dies"), [(2, None, False), (3, None, True), (3, 4, False), (1, 1, True)])
@pytest.mark.parametrize("key", ["a", None])
def test_the_last_attempt_is_that_of_the_message_or_else_of_the_sink(
    attempts: int, own: int | None, dies: bool, key: str | None
) -> None:
    found = decided(claim(key, attempt=attempts, max_attempts=own), [Retry("no")])
    assert bool(found.dead) == dies
    assert bool(found.failed()) == (not dies)


def test_an_attempt_that_does_not_count_is_never_the_last() -> None:
    outcomes = [Retry("no", 0.0, counted=False), Retry("no", 9.0, counted=False), Retry("no", 9.0, counted=False)]
    given = claim("a", None, None, attempt=3)
    found = decided(given, outcomes)
    assert found.stuck_keys == [StuckKey(given.rows[0], "no", after=UNCOUNTED_RETRY_S, counted=False)]
    assert found.uncounted == {(9.0, "no"): given.rows[1:]}
    assert (found.dead, found.retry, found.failed()) == ([], [], [])


def test_a_dead_message_blocks_its_key_or_leaves_the_rest_ready() -> None:
    outcomes: list[Outcome] = [Reject("bad"), DELIVERED, Reject("bad")]
    given = claim("a", "a", None)
    found = decided(given, outcomes, order="key", shards=32, after_dead="skip")
    assert failed(found.dead) == [(1, "bad"), (3, "bad")]
    assert (found.delivered, found.waiting, found.stuck_keys) == ([], [], [])
    found = decided(given, outcomes, order="key", shards=32)
    assert found.stuck_keys == [StuckKey(given.rows[0], "bad", blocked=True)]
    assert ids(found.waiting) == [2]
    assert (failed(found.dead), found.failed()) == ([(1, "bad"), (3, "bad")], [])


def test_where_the_whole_sink_is_unavailable_nothing_is_stuck() -> None:
    """The first reason is said; of a key nothing goes on before what was held."""
    given = claim("a", "a", None, None)
    found = decided(given, [HERE, DELIVERED, HERE, Defer("too")])
    assert found.uncounted == {(0.0, "down"): [given.rows[0], given.rows[2]], (0.0, "too"): [given.rows[3]]}
    assert (found.unavailable, found.destinations) == ("down", {})
    assert (found.delivered, found.stuck_keys, found.waiting) == ([], [], [])


def test_the_only_destination_of_a_sink_is_the_sink() -> None:
    destinations = Destinations()
    destinations.sole = "there"
    given = claim("a")
    found = decided(given, [Defer("down", "there")], destinations=destinations)
    assert (found.unavailable, found.uncounted) == ("there: down", {(0.0, "down"): given.rows})
    found = decided(given, [HERE], destinations=destinations)
    assert (found.unavailable, found.uncounted) == ("down", {(0.0, "down"): given.rows})


def test_messages_of_an_unavailable_destination_are_parked_and_those_of_a_key_wait_by_it() -> None:
    held = Defer("missing", "there")
    given = claim("a", None, "a", None, attempt=3)
    found = decided(given, [held, held, DELIVERED, held])
    assert ids(found.destinations["there"].rows) == [2, 4]
    assert found.stuck_keys == [StuckKey(given.rows[0], "missing", counted=False, destination="there")]
    assert ids(found.waiting) == [3]
    assert (found.unavailable, found.uncounted, found.failed()) == (None, {}, [])


def test_a_stuck_key_goes_on_once_all_that_might_be_sent_of_it_is_done_with() -> None:
    """Delivered or dead: `a` up to 2, `b` not yet, `c` by its death, `d` is tried again."""
    keys = {"a": 2, "b": 9, "c": 4, "d": 5}
    found = decided(
        claim("a", "a", "b", "c", "d", limits=keys), [DELIVERED, DELIVERED, DELIVERED, Reject("bad"), Retry("no")]
    )
    assert sorted(found.progressed) == ["a", "c"]


def test_what_the_claim_itself_left_out_is_settled_with_it() -> None:
    given = claim("a")
    given.waiting.append(row(id=8, key="a"))
    assert decided(given, [DELIVERED]).waiting == given.waiting


def test_where_all_is_delivered_nothing_else_is_written() -> None:
    given = claim("a", None)
    assert decided(given, [DELIVERED, DELIVERED]) == Settlement(delivered=given.rows, is_plain=True)


def test_where_all_is_delivered_what_waited_for_it_goes_on_all_the_same() -> None:
    """Nothing failed, but a stuck key has had its turn, a probe has found its destination available, and a message that
    was left out waits."""
    given = claim("a", limits={"a": 1})
    found = decided(given, [DELIVERED])
    assert (found.delivered, found.progressed) == (given.rows, ["a"])
    found = decided(claim(None, destination="there"), [DELIVERED])
    assert (ids(found.delivered), found.destinations["there"].works) == ([1], True)
    behind = row(id=8, key="a", shard=3)
    given = claim("a")
    given.waiting.append(behind)
    found = decided(given, [DELIVERED])
    assert (ids(found.delivered), found.waiting) == ([1], [behind])


def test_one_outcome_for_each_message_is_expected() -> None:
    for outcomes in ([], [Retry("no")] * 3):
        with pytest.raises(ValueError, match="argument 2 is"):
            decided(claim("a", "b", limits={"a": 1}), outcomes)
