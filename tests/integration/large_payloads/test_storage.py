"""The objects, and what the relay does when their storage fails. The broker is Redis, which has a fence."""

import gc
import json
import signal
import threading
import weakref
from contextlib import suppress
from unittest.mock import ANY

import pytest

from sinks.base import ARRIVED, DELIVERED, Defer, SinkConfig, SinkUnavailable
from sinks.doctor import Backlog
from sinks.key_order import AFTER_FAILURE
from sinks.large_payloads import sink as wrapper
from sinks.large_payloads import storage
from sinks.large_payloads.doctor import examine_storage
from sinks.large_payloads.options import LargePayloads
from sinks.sqs.sink import SqsSink
from sinks.testing import batch, message
from tests.harness import redis_sinks
from tests.harness.cutover import PATIENT
from tests.servers.base import wait_until
from tests.servers.moto import KEYS, REGION
from tests.servers.proxy import Direction
from tests.servers.webhooks import Raw

LARGE = b'"%b"' % (b"hunter2" * 300)


@pytest.fixture
def inner(redis_url):
    with redis_sinks.streams(redis_url, stream="orders", ordered=True, timeout=60) as sink:
        yield sink


@pytest.fixture
def sink(inner, bucket, proxy):
    with bucket.before(inner, proxy.port, above="1KiB") as sink:
        yield sink


@pytest.fixture
def received(redis_client, bucket):
    return lambda: [bucket.resolve(fields[b"payload"], fields) for _, fields in redis_client.xrange("orders")]


def take_down(proxy):
    proxy.refuse()
    proxy.cut()


def test_a_retry_and_a_replay_write_no_second_object_even_with_versions(moto, bucket, sink, received):
    moto.s3.put_bucket_versioning(Bucket=bucket.name, VersioningConfiguration={"Status": "Enabled"})
    one = message(1, payload=LARGE)
    for copy in (one, one._replace(attempts=2), one._replace(id=9, headers={"relay.replay": 1})):
        assert sink.send(batch([copy])) == [DELIVERED]
    (key,) = bucket.objects()
    assert key.startswith(f"sink/{one.message_id}/")
    assert received() == [LARGE] * 3


def test_a_late_replay_renews_the_object_and_a_deleted_one_is_written_again(moto, bucket, sink, received, monkeypatch):
    moto.s3.put_bucket_versioning(Bucket=bucket.name, VersioningConfiguration={"Status": "Enabled"})
    one = message(1, payload=LARGE)
    sink.send(batch([one]))
    moto.s3.delete_object(Bucket=bucket.name, Key=bucket.objects()[0])
    sink.send(batch([one]))
    assert received() == [LARGE] * 2
    monkeypatch.setattr(storage, "FRESH_S", -60)
    sink.send(batch([one]))
    assert (len(bucket.objects()), len({*bucket.objects()})) == (3, 1)


def test_a_writer_reaches_no_other_payload_by_its_message_id_or_by_the_header(bucket, sink, received):
    first = message(1, payload=LARGE)
    sink.send(batch([first, first._replace(id=2, payload=LARGE.upper())]))
    forged = message(3, headers={"payload-reference": f"s3://{bucket.name}/{bucket.objects()[0]}"})
    sink.send(batch([forged]))
    assert received() == [LARGE, LARGE.upper(), forged.payload]


def test_no_reference_is_sent_without_its_object_and_only_that_key_waits(bucket, proxy, sink, received):
    take_down(proxy)
    messages = [message(1, key="a"), message(2, key="a", payload=LARGE), message(3, key="a"), message(4, key="b")]
    first = batch(messages)
    waits = Defer(ANY, f"s3://{bucket.name}/sink/")
    assert sink.send(first) == [DELIVERED, waits, AFTER_FAILURE, DELIVERED]
    assert sink.destination(messages[1]) == waits.destination
    proxy.resume()
    # As if the relay had died before its settle: the fence must not take the two that waited for sent.
    again = [one._replace(prior_tokens=(first.token,)) for one in messages]
    assert [one is ARRIVED for one in sink.send(batch(again))] == [True, False, False, True]
    assert received() == [messages[at].payload for at in (0, 3, 1, 2)]


@pytest.mark.parametrize("down_at_first", [True, False])
def test_a_fence_is_asked_again_about_the_same_messages(inner, proxy, sink, received, monkeypatch, down_at_first):
    def lose_the_answer(sent):
        type(inner).send(inner, sent)
        raise SinkUnavailable("no answer", unknown=True)

    claim = batch([message(1, payload=LARGE), message(2)])
    if down_at_first:
        take_down(proxy)
    with monkeypatch.context() as patch, pytest.raises(SinkUnavailable):  # noqa: PT012
        patch.setattr(inner, "send", lose_the_answer)
        sink.send(claim)
    sink.close()
    proxy.resume() if down_at_first else take_down(proxy)
    outcomes = sink.send(claim)
    proxy.resume()
    assert received() == [
        one.payload for one, outcome in zip(claim.messages, outcomes, strict=True) if outcome == DELIVERED
    ]
    assert len(received()) == (1 if down_at_first else 2)


def test_nothing_is_stored_for_a_lost_claim_or_a_message_that_is_given_up(bucket, sink, received):
    one = message(1, payload=LARGE)
    sink.send(batch([one], lost=lambda: True))
    sink.send(batch([one], withdrawn=frozenset({one.id})))
    assert sink.send(batch([one], stopping=lambda: True)) == [Defer(ANY)]
    assert (bucket.objects(), received()) == ([], [])


@pytest.mark.parametrize("failing", [None, "storage", "broker"])
def test_payloads_do_not_pile_up_between_python_s_own_collections(moto, bucket, proxy, monkeypatch, failing):
    class Headers(dict):
        """A dict that can be watched."""

    monkeypatch.setattr(wrapper, "COLLECT_AFTER_BYTES", 2 * len(LARGE) if failing else 2**30)
    take_down(proxy)
    queue = moto.sqs.create_queue(QueueName=bucket.name)["QueueUrl"]
    client = moto.client(proxy.port if failing == "broker" else None)
    inner = SqsSink(SinkConfig("main", SqsSink.Options(queue=queue, region=REGION), 60.0, client=client))
    watched = []
    gc.disable()
    with bucket.before(inner, proxy.port if failing == "storage" else None, above="1KiB") as sink:
        for _ in range(4):
            headers = Headers(a=1)
            watched.append(weakref.ref(headers))
            with suppress(SinkUnavailable):
                sink.send(batch([message(1, payload=LARGE), message(2, headers=headers)]))
        assert [one() for one in watched[:2]] == [None, None]


def test_a_storage_that_refuses_is_asked_once_in_a_batch_and_not_quoted(inner, bucket, receiver):
    receiver.answer = lambda request: Raw([b"HTTP/1.0 400 No\r\n\r\n", request.body])
    with bucket.before(inner, receiver.port, above="1KiB") as sink:
        outcomes = sink.send(batch([message(number, payload=LARGE) for number in range(3)]))
    assert ({type(one) for one in outcomes}, len(receiver.requests)) == ({Defer}, 1)
    assert "hunter2" not in str(outcomes)


def test_new_credentials_are_loaded_after_a_refusal(inner, bucket, receiver, tmp_path, monkeypatch):
    file = tmp_path / "credentials"
    monkeypatch.setenv("AWS_SHARED_CREDENTIALS_FILE", str(file))
    receiver.answer = lambda request: 200 if "Credential=NEW/" in request.headers["Authorization"] else 403
    client = {"endpoint_url": receiver.url, "region_name": REGION, "profile_name": "relay"}
    with bucket.before(inner, above="1KiB", client=client) as sink:
        for key, expected in (("OLD", Defer(ANY, ANY)), ("NEW", DELIVERED)):
            file.write_text(f"[relay]\naws_access_key_id = {key}\naws_secret_access_key = dummy\n")
            assert sink.send(batch([message(1, payload=LARGE)])) == [expected]


def test_a_storage_that_hangs_holds_back_no_small_message(inner, bucket, proxy, received):
    proxy.stall(Direction.TO_SERVER)
    client = bucket.table(proxy.port)["client"] | {"config": {"read_timeout": 0.2}}
    with bucket.before(inner, above="1KiB", client=client) as sink:
        assert sink.send(batch([message(1, payload=LARGE), message(2)])) == [Defer(ANY, ANY), DELIVERED]
    assert received() == [message(2).payload]


def test_an_outage_counts_no_attempt_and_other_keys_flow(outbox, redis_url, bucket, proxy, received):
    keys = {"type": "redis-stream", "url": redis_url, "stream": "orders", "order": "key", "max_attempts": 1}
    outbox.configure({"main": {**keys, **PATIENT, "batch_bytes": "1MiB", "large_payloads": bucket.table(proxy.port)}})
    take_down(proxy)
    large = json.dumps("x" * 2**21)
    for key, payload in [("a", large), ("a", "1"), (None, large), ("b", "2")]:
        outbox.insert(key=key, payload=payload)
    with outbox.relay() as relay:
        wait_until(lambda: received() == [b"2"] and "destination_unavailable" in relay.server.tail(), timeout=60)
        outbox.insert(key="c", payload="3")
        wait_until(lambda: received() == [b"2", b"3"])
        proxy.resume()
        outbox.wait_until_empty(timeout=90)
    rest = received()[2:]
    assert (sorted(rest), rest[0]) == ([large.encode()] * 2 + [b"1"], large.encode())
    assert outbox.count(table="dead") == 0


def test_a_stop_waits_for_a_running_upload_and_sends_its_message_once(outbox, redis_url, redis_client, receiver):
    may_answer = threading.Event()
    receiver.answer = lambda request: may_answer.wait(60) and 200
    table = {"bucket": "payloads", "above": "1KiB", "client": {**KEYS, "region_name": REGION}}
    table["client"]["endpoint_url"] = receiver.url
    stream = {"type": "redis-stream", "url": redis_url, "order": "key", "large_payloads": table}
    outbox.configure({"main": stream}, send_timeout="1h", lease="2h")
    outbox.insert(key="a", payload=LARGE.decode())
    with outbox.relay("--grace", "1h") as relay:
        wait_until(lambda: receiver.requests)
        relay.signal(signal.SIGTERM)
        wait_until(lambda: relay.events("relay_draining"))
        may_answer.set()
        assert relay.exit_code() == 0
    assert ([one.body for one in receiver.requests], redis_client.xlen("main"), outbox.count()) == ([LARGE], 1, 0)


def rule(**parts):
    return {"Status": "Enabled", "Filter": {"Prefix": ""}, "Expiration": {"Days": 15}, **parts}


def test_the_doctor_checks_access_and_expiry_and_leaves_nothing(moto, bucket, proxy, request):
    objects = storage.Storage(LargePayloads(**bucket.table(proxy.port)), "sink", 60)
    request.addfinalizer(objects.close)

    def codes(*rules):
        if rules:
            moto.s3.put_bucket_lifecycle_configuration(Bucket=bucket.name, LifecycleConfiguration={"Rules": rules})
        return [one.kind.code for one in examine_storage(objects)]

    assert codes() == ["storage_no_expiry"]
    assert codes(rule()) == codes(rule(Filter={"Prefix": "sink/"})) == []
    others = rule(Filter={"Prefix": "logs/"}), rule(Filter={"Tag": {"Key": "a", "Value": "b"}}), rule(Status="Disabled")
    assert codes(*others) == ["storage_no_expiry"]
    assert codes(rule(), rule(Expiration={"Days": 1})) == ["storage_early_expiry"]
    assert codes(rule(Transitions=[{"Days": 1, "StorageClass": "GLACIER"}])) == ["storage_early_expiry"]
    moto.s3.put_bucket_versioning(Bucket=bucket.name, VersioningConfiguration={"Status": "Enabled"})
    assert codes(rule()) == ["storage_no_expiry"]
    assert codes(rule(NoncurrentVersionExpiration={"NoncurrentDays": 1})) == []
    assert bucket.objects() == []
    moto.s3.delete_bucket(Bucket=bucket.name)
    assert codes() == ["storage_unavailable"]
    take_down(proxy)
    assert codes() == ["storage_unavailable"]


@pytest.mark.parametrize(("code", "expected"), [("BadDigest", "not_checked"), ("AccessDenied", "storage_unavailable")])
def test_the_doctor_with_a_storage_that_checks_checksums_and_permissions(inner, bucket, receiver, code, expected):
    def answer(request):
        body = f"<Error><Code>{'AccessDenied' if 'lifecycle' in request.target else code}</Code></Error>".encode()
        return Raw([b"HTTP/1.1 400 No\r\nConnection: close\r\nContent-Length: %d\r\n\r\n%b" % (len(body), body)])

    receiver.answer = answer
    with bucket.before(inner, receiver.port) as sink:
        assert next(sink.examine(Backlog(), 120)).kind.code == expected
