"""Large payloads on a real storage, and with Amazon's Java client."""

import base64
import json
from contextlib import closing
from hashlib import sha256
from uuid import uuid4

import pytest

from sinks.base import DELIVERED, SinkConfig
from sinks.large_payloads import resolve
from sinks.large_payloads.doctor import examine_storage
from sinks.large_payloads.options import LargePayloads
from sinks.large_payloads.sink import LargePayloadSink
from sinks.large_payloads.storage import Storage, StorageError
from sinks.sns.sink import SnsSink
from sinks.sqs.sink import SqsSink
from sinks.testing import batch, message
from tests.harness.buckets import java_client_reads
from tests.harness.cutover import PATIENT
from tests.servers.moto import REGION
from tests.servers.seaweedfs import run_seaweedfs

pytestmark = pytest.mark.long
TEXT = json.dumps("zoë " * 400_000, ensure_ascii=False)


@pytest.fixture(scope="module")
def weed(tmp_path_factory):
    with run_seaweedfs(tmp_path_factory.mktemp("seaweedfs")) as running:
        yield running


@pytest.fixture
def name(weed):
    weed.s3.create_bucket(Bucket=(name := str(uuid4())))
    return name


def keys(weed, name):
    return [one["Key"] for one in weed.s3.list_object_versions(Bucket=name).get("Versions", ())]


@pytest.mark.parametrize("versions", [False, True])
@pytest.mark.parametrize("scheme", ["http", "https"])
def test_payloads_are_stored_read_and_erased(outbox, redis_url, redis_client, weed, name, scheme, versions):
    if versions:
        weed.s3.put_bucket_versioning(Bucket=name, VersioningConfiguration={"Status": "Enabled"})
    table = {"bucket": name, "prefix": "env=prod", "client": weed.clients[scheme]}
    outbox.configure({"main": {"type": "redis-stream", "url": redis_url, "large_payloads": table, **PATIENT}})
    with closing(Storage(LargePayloads(**table), "main", 60)) as storage:
        assert [one.kind.code for one in examine_storage(storage)] == ["storage_no_expiry"]
    assert not weed.s3.list_object_versions(Bucket=name).get("Versions")
    for key in ("ann", "bob"):
        outbox.insert(key=key, payload=TEXT, headers=json.dumps({f"h{n}": n for n in range(40)}))
    assert outbox.run_relay("run", "--drain").returncode == 0
    entries = [fields for _, fields in redis_client.xrange("main")]
    assert [resolve(b"", one, weed.s3, bucket=name) for one in entries] == [TEXT.encode()] * 2
    for key in keys(weed, name):
        weed.s3.put_object(Bucket=name, Key=key, Body=TEXT)
    done = outbox.run_relay("erase", "--key", "ann", "--yes", "--json")
    assert (done.returncode, json.loads(done.stdout)["objects"], len(keys(weed, name))) == (0, 1, 1 + versions)
    (bobs,) = (one for one in entries if one[b"key"] == b"bob")
    assert resolve(b"", bobs, weed.s3, bucket=name) == TEXT.encode()


@pytest.mark.parametrize("versions", [False, True])
def test_a_listing_of_several_pages_is_whole(weed, name, versions):
    if versions:
        weed.s3.put_bucket_versioning(Bucket=name, VersioningConfiguration={"Status": "Enabled"})
    with closing(Storage(LargePayloads(bucket=name, client=weed.clients["http"]), "main", 60)) as storage:
        stored = {storage.put(uuid4(), b"1", "label").key for _ in range(1100)}
        assert len(stored - {one.stored.key for one in storage.find(None)}) == 0


def test_a_bucket_that_demands_encryption_takes_payloads_with_the_header(weed, name):
    rule = {"Effect": "Deny", "Principal": "*", "Action": "s3:PutObject", "Resource": f"arn:aws:s3:::{name}/*"}
    rule["Condition"] = {"Null": {"s3:x-amz-server-side-encryption": "true"}}
    weed.s3.put_bucket_policy(Bucket=name, Policy=json.dumps({"Version": "2012-10-17", "Statement": [rule]}))
    table = {"bucket": name, "client": weed.clients["https"]}
    with closing(Storage(LargePayloads(**table), "main", 60)) as storage:
        assert [one.kind.code for one in examine_storage(storage)] == ["storage_unavailable"]
        with pytest.raises(StorageError, match="AccessDenied"):
            storage.put(uuid4(), b"1")
    with closing(Storage(LargePayloads(**table, upload={"ServerSideEncryption": "AES256"}), "main", 60)) as storage:
        assert [one.kind.code for one in examine_storage(storage)] == ["storage_no_expiry"]
        stored = weed.s3.get_object(Bucket=name, Key=storage.put(uuid4(), TEXT.encode()).key)
    assert (stored["ServerSideEncryption"], stored["Body"].read()) == ("AES256", TEXT.encode())


def test_amazon_s_java_client_reads_and_by_default_deletes_what_other_queues_need(moto, weed, name):
    direct, topic = moto.sqs.create_queue(QueueName=name)["QueueUrl"], moto.new_topic()
    second, third = (moto.subscribe(topic, RawMessageDelivery="true") for _ in range(2))
    messages = [message(1, key="k", payload=TEXT.encode()), message(2), message(3, payload=None, body=b"\xff" * 2**21)]
    for kind, options in ((SqsSink, {"queue": direct, "region": REGION}), (SnsSink, {"topic": topic})):
        inner = kind(SinkConfig("main", kind.Options(**options), 60.0, client=moto.client()))
        with closing(LargePayloadSink(inner, LargePayloads(bucket=name, client=weed.clients["https"]))) as sink:
            assert sink.send(batch(messages)) == [DELIVERED] * 3

    def read(queue, mode):
        return java_client_reads(moto.client()["endpoint_url"], weed.clients["http"]["endpoint_url"], name, queue, mode)

    bodies = [TEXT.encode(), messages[1].payload, base64.b64encode(messages[2].body)]
    hashes = sorted(sha256(body).hexdigest() for body in bodies)
    assert (sorted(read(direct, "keep").stdout.split()), len(keys(weed, name))) == (hashes, 2)
    assert (sorted(read(second, "default").stdout.split()), keys(weed, name)) == (hashes, [])
    assert "NoSuchKey" in read(third, "keep").stderr
