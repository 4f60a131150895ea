"""What an application may write: every field, what is refused of it, and how it is told."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta, timezone, tzinfo
from enum import Enum
from typing import Any
from uuid import UUID

import pytest

from relay import (
    Event,
    Job,
    RawJson,
    aenqueue,
    aenqueue_many,
    apublish,
    apublish_many,
    enqueue,
    enqueue_many,
    publish,
    publish_many,
)
from relay.errors import InvalidMessage
from relay.write.messages import NewRow, batches, columns, row_of, to_message
from tests.harness.facts import Facts

ID = UUID("0c9a1e3a-0000-4000-8000-00000000002a")


class Kind(str, Enum):  # noqa: UP042 - the older habit, whose str() is the name and not the text
    CREATED = "order.created"


class Nowhere(tzinfo):
    """A time zone that does not know how far it is from UTC."""

    def utcoffset(self, _: datetime | None) -> timedelta | None:
        return None

    dst = utcoffset

    def tzname(self, _: datetime | None) -> str | None:
        return None


def test_an_event_becomes_text_and_bytes() -> None:
    row = row_of(to_message(Event, (Kind.CREATED, {"id": 42}, "42", {"a": 1}, ID, "orders"), ""))
    assert row == NewRow(
        "order.created", "42", '{"id":42}', None, '{"a":1}', str(ID), True, None, None, None, None, "orders",
        None, None, None, None, None,
    )  # fmt: skip
    assert type(row.kind) is str


@pytest.mark.parametrize("payload", [b"\xff\xfe\x00", bytearray(b"\xff\xfe\x00"), memoryview(b"\xff\xfe\x00")])
def test_bytes_are_a_body(payload: Any) -> None:
    row = row_of(Event(kind="k", payload=payload))
    assert (row.payload, row.body) == (None, b"\xff\xfe\x00")


def test_null_is_a_payload() -> None:
    assert row_of(Event(kind="k", payload=None)).payload == "null"
    assert row_of(Event(kind="k", payload=RawJson(" null"))).payload == " null"


def test_message_ids_are_fresh_or_given() -> None:
    assert row_of(Event(kind="k", payload=1)).message_id != row_of(Event(kind="k", payload=1)).message_id
    assert row_of(Event(kind="k", payload=1, message_id=str(ID).upper())).message_id == str(ID)


@pytest.mark.parametrize(
    ("run_at", "expected"),
    [
        (None, (None, None)),
        (timedelta(minutes=5), (None, 300.0)),
        (timedelta(days=1, microseconds=1), (None, 86400.000001)),
        (timedelta(seconds=-1), (None, -1.0)),
        (datetime(2026, 1, 31, 12, tzinfo=UTC), ("2026-01-31T12:00:00+00:00", None)),
        (datetime(2026, 1, 31, 12, tzinfo=timezone(timedelta(hours=2))), ("2026-01-31T10:00:00+00:00", None)),
        (datetime.max.replace(tzinfo=UTC), ("9999-12-31T23:59:59.999999+00:00", None)),
    ],
)
def test_a_time_is_a_point_or_a_delay(run_at: Any, expected: tuple[Any, Any]) -> None:
    row = row_of(Job(kind="k", args=[], run_at=run_at))
    assert (row.run_at, row.delay) == expected


@pytest.mark.parametrize(
    ("run_at", "fault"),
    [
        (datetime(2026, 1, 31), "... time zone ... without"),  # noqa: DTZ001
        (datetime(2026, 1, 31, tzinfo=Nowhere()), "... time zone ... without"),
        (datetime.max.replace(tzinfo=timezone(timedelta(hours=-1))), "... years 1 to 9999"),
        (timedelta.max, "expected at most 36525 days, got 999999999"),
        (300, "... timedelta ... datetime ... got int"),
        (datetime(2026, 1, 31, tzinfo=UTC).date(), "... timedelta ... datetime ... got date"),
    ],
)
def test_a_time_that_could_be_misread_is_refused(run_at: Any, fault: str) -> None:
    with pytest.raises(InvalidMessage) as caught:
        row_of(Job(kind="k", args=[], run_at=run_at))
    assert str(caught.value) == Facts(f"run_at: {fault}")


@pytest.mark.parametrize(
    ("fields", "fault"),
    [
        ({"kind": ""}, "kind: ... 1 to 255 characters ... got 0"),
        ({"kind": "k" * 256}, "kind: ... 1 to 255 characters ... got 256"),
        ({"kind": None}, "kind: ... 1 to 255 characters ... got None"),
        ({"kind": "k\0"}, "kind: ... U+0000 ... position 1"),
        ({"key": 42}, "key: expected text, got int"),
        ({"key": "\ud800"}, "key: ... surrogate ... U+D800"),
        ({"headers": [1]}, "headers: ... mapping ... got list"),
        ({"headers": {1: 1}}, "headers: ... mapping ... got dict"),
        ({"headers": {"a": "b\0"}}, "headers.a: ... U+0000 ... position"),
        ({"sink": "Orders"}, "sink: expected a sink's name"),
        ({"sink": "a,"}, "sink: expected a sink's name"),
        ({"sink": "a,b,a"}, "sink: expected a sink's name"),
        ({"sink": ",".join(f"sink-{n}" for n in range(200))}, "sink: expected a sink's name"),
        ({"sink": ""}, "sink: expected a sink's name"),
        ({"dedupe_key": "é" * 513}, "dedupe_key: expected at most 1024 bytes, got 1026"),
        ({"dedupe_key": "\0"}, "dedupe_key: expected text without"),
        ({"max_attempts": 0}, "max_attempts: ... 1 to 2147483647 ... got 0"),
        ({"max_attempts": 2**31}, "max_attempts: expected a whole number"),
        ({"max_attempts": True}, "max_attempts: expected a whole number"),
        ({"max_attempts": 1.0}, "max_attempts: expected a whole number"),
        ({"max_attempts": 10**5000}, "max_attempts: ... 1 to 2147483647 ... got another int"),
        ({"max_attempts": "x" * 5000}, "max_attempts: ... 1 to 2147483647 ... got another str"),
        ({"args": {10**5000: 1}}, "args: expected JSON"),
        ({"args": {10**5000: "\0"}}, "args[…]: expected text without"),
        ({"args": b"x"}, "args: expected what JSON knows"),
        ({"args": {"a": [1, "\0"]}}, "args.a[1]: expected text without"),
    ],
)
def test_every_field_of_a_job_is_checked(fields: dict[str, Any], fault: str) -> None:
    with pytest.raises(InvalidMessage) as caught:
        row_of(Job(**{"kind": "k", "args": [], **fields}), "jobs[3].")
    assert str(caught.value) == Facts(f"jobs[3].{fault}")


@pytest.mark.parametrize(
    ("fields", "fault"),
    [
        ({"kind": ""}, "kind: ... 1 to 255 characters ... got 0"),
        ({"key": b"42"}, "key: expected text, got bytes"),
        ({"payload": {"items": ["\0"]}}, "payload.items[0]: expected text without"),
        ({"headers": "a"}, "headers: ... mapping ... got str"),
        ({"message_id": "42"}, "message_id: ... UUID ... str"),
        ({"message_id": 42}, "message_id: ... UUID ... int"),
        ({"sink": "a b"}, "sink: expected a sink's name"),
    ],
)
def test_every_field_of_an_event_is_checked(fields: dict[str, Any], fault: str) -> None:
    with pytest.raises(InvalidMessage) as caught:
        row_of(Event(**{"kind": "k", "payload": 1, **fields}), "events[0].")
    assert str(caught.value) == Facts(f"events[0].{fault}")


def test_the_limits_of_the_schema_are_allowed() -> None:
    row_of(Job(kind="é" * 255, args=[], max_attempts=2**31 - 1, dedupe_key="é" * 512, sink="a" * 63, key="k" * 8100))


@pytest.mark.parametrize("given", [Event(kind="k", payload=1), ("k", 1), ["k", 1], {"kind": "k", "payload": 1}])
def test_many_may_be_given_in_any_of_four_forms(given: Any) -> None:
    assert to_message(Event, given, "events[0]") == Event(kind="k", payload=1)


@pytest.mark.parametrize(
    ("given", "got"),
    [
        ("k", "a str"),
        (("k",), "a tuple"),
        (None, "a NoneType"),
        ({"kind": "k"}, "the fields kind"),
        ({"kind": "k", "payload": 1, "keys": "2"}, "the fields kind, payload, keys"),
        ({1: 2}, "the fields 1"),
        (("k", *range(13)), "a tuple"),
        (Job(kind="k", args=[], sink="sink"), "a Job"),
    ],
)
def test_other_forms_are_refused(given: Any, got: str) -> None:
    with pytest.raises(InvalidMessage, match=rf"^events\[7\]: expected Event\(kind, payload, .*\) .*, got {got}$"):
        to_message(Event, given, "events[7]")


@pytest.mark.parametrize("write", [publish, apublish, enqueue, aenqueue])
def test_an_argument_that_does_not_exist_is_named_with_those_that_do(write: Any) -> None:
    """What is called is a function: the names of the classes behind it tell the caller nothing."""
    with pytest.raises(TypeError, match=rf"^{write.__name__}\(\): expected arguments among kind, .*, got keys, sinks$"):
        write(None, "k", 1, keys="a", sinks="b")


@pytest.mark.parametrize("given", [Event(kind="k", payload=1), {"kind": "k", "payload": 1}, "k", b"k", 7, None])
@pytest.mark.parametrize(("write", "many"), [(publish_many, "events"), (apublish_many, "events"),
                                             (enqueue_many, "jobs"), (aenqueue_many, "jobs")])  # fmt: skip
def test_one_message_where_many_are_expected_is_told_so(write: Any, many: str, given: Any) -> None:
    expected = f"^{many}: expected a list of {many[:-1].title()}s, got one {type(given).__name__}$"
    with pytest.raises(InvalidMessage, match=expected):
        write(None, given)


def test_a_column_of_nulls_costs_nothing() -> None:
    found = columns([row_of(Event(kind="a", payload=1)), row_of(Event(kind="b", payload=b"2", key="key"))])
    assert (found["kind"], found["key"], found["payload"]) == (["a", "b"], [None, "key"], ["1", None])
    assert (found["sink"], found["headers"], found["delay"]) == (None, None, None)


def test_batches_hold_everything_once() -> None:
    rows = [row_of(Event(kind=str(number), payload=number)) for number in range(5)]
    assert [[row.kind for row in part] for part in batches(rows, 2)] == [["0", "1"], ["2", "3"], ["4"]]


def test_large_payloads_share_no_statement_above_32_mib() -> None:
    rows = [row_of(Event(kind="k", payload=bytes(2**20)))] * 70
    assert list(map(len, batches(rows, 1000))) == [32, 32, 6]


def test_several_sinks_are_named_as_in_sql() -> None:
    assert row_of(Event(kind="k", payload=1, sink="orders,audit")).sink == "orders,audit"
    assert row_of(Job(kind="k", args=[], sink="a")).sink == "a"
