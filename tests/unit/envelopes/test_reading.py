"""The message that a consumer makes of a CloudEvent, whoever has written it."""

import json
from datetime import UTC, datetime
from itertools import permutations
from uuid import UUID

import pytest
from cloudevents.core.bindings.kafka import to_binary, to_structured
from cloudevents.core.formats.json import JSONFormat
from cloudevents.core.v1.event import CloudEvent

from sinks.contract.sources import BrokerLease
from sinks.shared.envelopes.cloudevents import JSON_EVENT, CloudEvents
from sinks.shared.envelopes.reading import Unreadable, record_of
from sinks.testing import PAYLOADS, message

ID = UUID("0198c0de-0000-4000-8000-000000000001")
EVENT = {"specversion": "1.0", "id": str(ID), "source": "/shop", "type": "order.made"}
TIME = datetime(2026, 1, 2, 3, 4, 5, 678901, UTC)
TIME_US = 1_767_323_045_678_901
DATA = {"data": {"total": 9.5, "data": '},"data":'}, "time": "x"}
RAW = {"message_id": str(ID), "kind": "order.made", "created_at": TIME.isoformat()}
DEEP = b"[" * 5000 + b'"]"' + b"]" * 5000


def read(data, headers=None, fields=None):
    headers = {"content-type": JSON_EVENT} if headers is None else headers
    return record_of(dict(fields or {}), None, data, headers, BrokerLease(0), None).message


def event(**members):
    return json.dumps(EVENT | members).encode()


@pytest.mark.parametrize("layout", [{}, {"separators": (",", ":")}, {"indent": "\t", "separators": (" ,", " : ")}])
@pytest.mark.parametrize("around", ["{}", "{}\n", " \r\n{} ", "\ufeff{}"])
def test_spacing_and_the_order_of_members_change_nothing(layout, around):
    for parts in permutations([EVENT, {"data": DATA}, {"time": TIME.isoformat()}, {"region": "eu"}]):
        members = {name: value for part in parts for name, value in part.items()}
        got = read(around.format(json.dumps(members, **layout)).encode())
        assert (got.message_id, got.kind, got.headers) == (ID, "order.made", {"region": "eu"})
        assert (json.loads(got.payload), got.created_us) == (DATA, TIME_US)


@pytest.mark.parametrize("mode", [to_structured, to_binary])
@pytest.mark.parametrize(
    ("content_type", "data"),
    [("application/json", DATA), ("text/plain", 'a "word"\né'), ("image/png", b"\xff\x00"), ("text/plain", None)],
)
def test_what_the_sdk_writes_arrives(mode, content_type, data):
    attributes = {"id": "order-7", "time": TIME, "partitionkey": "k", "subject": "7", "datacontenttype": content_type}
    record = mode(CloudEvent(EVENT | attributes, data), JSONFormat())
    got = read(record.value, {name: value.decode() for name, value in record.headers.items()})
    if isinstance(data, dict):
        assert json.loads(got.payload) == data
    else:
        assert (got.body, got.headers["content-type"]) == (
            data.encode() if type(data) is str else data or b"",
            content_type,
        )
    assert (got.kind, got.key, got.created_us, got.headers["subject"]) == ("order.made", "k", TIME_US, "7")
    assert got.message_id == read(event(id="order-7")).message_id


@pytest.mark.parametrize(
    "headers",
    [
        {"content-type": "application/cloudevents+json"},
        {"Content-Type": "Application/CloudEvents+JSON;charset=utf-8"},
        {"content-type": JSON_EVENT, "ce_specversion": "1.0", "ce_id": "1", "ce_type": "order.made"},
        {},
    ],
)
def test_how_a_structured_event_is_announced(headers):
    got = read(event(data=[1]), dict(headers))
    assert (got.payload, got.message_id, got.headers) == (b"[1]", ID, {})


def test_an_id_that_is_no_uuid_gives_one_that_depends_on_the_source_and_never_changes():
    pairs = [("/shop", "1"), ("/shop", "2"), ("/mail", "1"), ("/shop1", "1"), ("/shop", "11")]
    ids = [read(event(source=source, id=name)).message_id for source, name in pairs]
    assert (len(set(ids)), str(ids[0])) == (5, "496a99db-6380-542b-ad4f-4dc10d38f19d")


@pytest.mark.parametrize(
    ("members", "field", "expected"),
    [
        ({"partitionkey": 42}, "key", "42"),
        ({"partitionkey": 0}, "key", "0"),
        ({"partitionkey": True}, "key", "true"),
        ({"partitionkey": None}, "key", None),
        ({"subject": None, "time": None, "count": 7}, "headers", {"count": 7}),
        ({"time": "2026-01-02t03:04:05.678901234z"}, "created_us", TIME_US),
        ({"time": "2016-12-31T23:59:60Z"}, "created_us", 1_483_228_799_000_000),
        ({"data": None}, "payload", b"null"),
        ({"data": "12"}, "payload", b'"12"'),
        ({"data": "12", "datacontenttype": "application/ld+json; v=1"}, "payload", b'"12"'),
        ({"data": "12", "datacontenttype": "text/plain"}, "body", b"12"),
        ({"data": None, "data_base64": "/wA="}, "body", b"\xff\x00"),
        ({"data": [1], "data_base64": None}, "payload", b"[1]"),
        ({"specversion": "0.3", "datacontentencoding": "base64", "data": "/wA="}, "body", b"\xff\x00"),
    ],
)
def test_the_members_mean_what_the_specification_says(members, field, expected):
    assert getattr(read(event(**members)), field) == expected


@pytest.mark.parametrize("data", [b"1.10", b"9" * 5000, b'{"a": 1, "a": "\\u00e9"}', DEEP], ids=range(4))
def test_the_data_keeps_its_bytes(data):
    assert read(b'{"d\\u0061ta": %b , %b' % (data, event()[1:])).data == data


@pytest.mark.parametrize(
    "data",
    [
        event(data=["secret"])[:-1],
        event(data=["secret"]) + b"}",
        event(data=["secret"])[:-1] + b",}",
        event(data=["secret"], data_base64="/wA="),
        event(data_base64="secret-_"),
        event(id=""),
        event(type=None),
        event(time="secret"),
        event(partitionkey="\ud800"),
        b"[%b]" % event(),
        b"",
    ],
    ids=range(11),
)
def test_a_malformed_event_does_not_run_and_keeps_its_headers(data):
    headers = {"content-type": JSON_EVENT}
    with pytest.raises(Unreadable) as caught:
        read(data, headers)
    assert ("secret" in str(caught.value), headers) == (False, {"content-type": JSON_EVENT})


@pytest.mark.parametrize(("structured", "fields"), [(True, RAW), (True, None), (False, None)])
def test_our_own_events_keep_every_byte(structured, fields):
    contents = [{"payload": one} for one in (*PAYLOADS, b' {"a": 1}\n', b'"text"', b"null", DEEP)]
    for content in (*contents, {"payload": None, "body": b"\xff\x00"}):
        sent = message(1, message_id=ID, key="k", headers={"content-type": "text/plain", "region": "eu"}, **content)
        wrapped = CloudEvents("orders", None, structured=structured).wrap(sent)
        got = read(wrapped.value, dict(wrapped.headers), fields)
        assert (got.data, got.message_id, got.key, got.created_us) == (sent.data, ID, "k", sent.created_us)


@pytest.mark.parametrize("content_type", [JSON_EVENT, "application/cloudevents+json"])
def test_an_event_that_a_writer_has_as_its_payload_stays_whole(content_type):
    assert read(event(data=1), {"content-type": content_type}, RAW).payload == event(data=1)
