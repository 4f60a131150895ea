"""`relay erase` and the objects of large payloads."""

import json
from urllib.parse import urlsplit
from uuid import uuid4

import pytest

from sinks.large_payloads import storage
from sinks.large_payloads.options import LargePayloads
from tests.harness.buckets import bucket_settings
from tests.harness.cutover import PATIENT
from tests.servers.webhooks import Raw


@pytest.fixture
def stored(system, bucket, proxy):
    """Writes a pending message with this key, or none without a key, and its object. Returns the message_id."""
    system.configure(type="redis-stream", url="redis://127.0.0.1:1", large_payloads=bucket.table(proxy.port))
    # Erasing needs no secret of the broker.
    system.environment["RELAY_SINKS__MAIN__URL"] = "${NOT_SET}"
    objects = storage.Storage(LargePayloads(**bucket.table()), "main", 60)

    def store(key=None):
        message_id = uuid4()
        if key:
            system.sql(
                "insert into relay.outbox (kind, key, payload, message_id) values ('a', %s, '1', %s)", key, message_id
            )
        objects.put(message_id, b"1")
        return str(message_id)

    yield store
    objects.close()


def erase(system, *arguments):
    code, output = system.run("erase", *arguments, "--json")
    return code, json.loads(output)


@pytest.mark.parametrize("most_listings", [200, 0], ids=["by message", "whole folder"])
def test_erase_deletes_the_objects_with_their_versions(system, moto, bucket, stored, monkeypatch, most_listings):
    monkeypatch.setattr(storage, "MOST_LISTINGS", most_listings)
    monkeypatch.setattr(storage, "FRESH_S", -60)
    moto.s3.put_bucket_versioning(Bucket=bucket.name, VersioningConfiguration={"Status": "Enabled"})
    stored("ann"), stored("ann")
    moto.s3.put_object(Bucket=bucket.name, Key=bucket.objects()[0], Body=b"1")
    other = stored("bob")
    assert erase(system, "--key", "ann", "--dry-run")[1]["objects"] == 2
    assert len(bucket.objects()) == 4
    code, result = erase(system, "--key", "ann", "--yes")
    assert (code, result["erased"], result["objects"], result["objects_left"]) == (0, 2, 2, [])
    assert [key.split("/")[1] for key in bucket.objects()] == [other]


@pytest.mark.parametrize("version", ["old", "expired", "locked"])
def test_erase_deletes_a_delete_marker_unless_a_version_stays_behind_it(
    system, moto, bucket, stored, monkeypatch, version
):
    moto.s3.put_bucket_versioning(Bucket=bucket.name, VersioningConfiguration={"Status": "Enabled"})
    stored("ann")
    (old,) = moto.s3.list_object_versions(Bucket=bucket.name)["Versions"]
    moto.s3.delete_object(Bucket=bucket.name, Key=old["Key"])
    if version == "expired":
        moto.s3.delete_object(Bucket=bucket.name, Key=old["Key"], VersionId=old["VersionId"])
    delete = storage.Storage.delete

    def delete_unless_locked(self, one):
        if version == "locked" and one.version == old["VersionId"]:
            raise storage.StorageError("AccessDenied: object lock", "AccessDenied", 403)
        delete(self, one)

    monkeypatch.setattr(storage.Storage, "delete", delete_unless_locked)
    code, _ = erase(system, "--key", "ann", "--yes")
    left = moto.s3.list_object_versions(Bucket=bucket.name)
    found = code, len(left.get("Versions", ())), len(left.get("DeleteMarkers", ()))
    assert found == ((1, 1, 1) if version == "locked" else (0, 0, 0))


@pytest.mark.parametrize("recovers", [True, False])
def test_erase_repeats_a_throttled_request_a_few_times(system, receiver, monkeypatch, recovers):
    monkeypatch.setattr(storage, "RETRY_DELAYS_S", (0.001, 0.001))
    message_id = uuid4()
    keys = {f"main/{message_id}/{name}" for name in "abc"}

    def answer(request):
        url = urlsplit(request.target)
        is_listing = "prefix=" in url.query
        if len(receiver.requests) % 3 or not (recovers or is_listing):
            return Raw([b"HTTP/1.0 503 Slow Down\r\n\r\n<Error><Code>SlowDown</Code></Error>"])
        keys.discard(url.path.removeprefix("/payloads/"))
        listed = "".join(f"<Version><Key>{key}</Key><VersionId>1</VersionId></Version>" for key in keys)
        text = f"HTTP/1.0 200 OK\r\n\r\n<ListVersionsResult>{listed}</ListVersionsResult>"
        return Raw([text.encode()]) if is_listing else 204

    receiver.answer = answer
    system.configure(type="redis-stream", url="redis://127.0.0.1:1", large_payloads=bucket_settings(receiver))
    code, result = erase(system, str(message_id), "--yes")
    assert (code, len(keys), bool(result["objects_left"])) == ((0, 0, False) if recovers else (1, 3, True))
    assert recovers or sum("versionId" in one.target for one in receiver.requests) == 3, "only one object is tried"


def test_erase_finds_the_object_of_a_delivered_message_by_its_id_and_asks_first(system, bucket, stored):
    delivered = stored()
    assert erase(system, delivered)[0] != 0
    assert erase(system, delivered, "--kind", "other", "--yes")[1]["objects"] == 0
    assert len(bucket.objects()) == 1
    assert erase(system, delivered, "--yes")[1]["objects"] == 1
    assert bucket.objects() == []


def test_erase_deletes_an_object_that_a_relay_stores_meanwhile(system, moto, bucket, stored, monkeypatch):
    stored("ann")
    (key,), delete = bucket.objects(), storage.Storage.delete

    def delete_too_early(self, one):
        delete(self, one)
        monkeypatch.setattr(storage.Storage, "delete", delete)
        moto.s3.put_object(Bucket=bucket.name, Key=key, Body=b"1")
        system.sql("delete from relay.outbox")

    monkeypatch.setattr(storage.Storage, "delete", delete_too_early)
    assert erase(system, "--key", "ann", "--yes")[0] == 0
    assert bucket.objects() == []


def test_erase_names_what_it_could_not_delete_and_a_second_run_deletes_that(system, bucket, proxy, stored):
    message_id = stored("ann")
    proxy.refuse()
    code, result = erase(system, "--key", "ann", "--yes")
    assert (code, result["erased"], result["objects_left"]) == (1, 1, [f"s3://{bucket.name}/main/{message_id}/"])
    assert result["objects_left"][0] in system.run("erase", message_id, "--yes")[1]
    proxy.resume()
    assert erase(system, message_id, "--yes")[0] == 0
    assert bucket.objects() == []


@pytest.mark.long
def test_a_replay_shares_the_object_and_erase_finds_it_through_the_history(outbox, redis_url, redis_client, bucket):
    keys = {"type": "redis-stream", "url": redis_url, "history": "1d", "large_payloads": bucket.table()}
    outbox.configure({"main": keys | PATIENT})
    payload = json.dumps("x" * 2**21)
    outbox.insert(key="ann", payload=payload)
    with outbox.relay():
        outbox.wait_until_empty()
        assert outbox.run_relay("replay", "--sink", "main", "--from", "1h", "--yes").returncode == 0
        outbox.wait_until_empty()
    bodies = [bucket.resolve(fields[b"payload"], fields) for _, fields in redis_client.xrange("main")]
    assert (bodies, len(bucket.objects())) == ([payload.encode()] * 2, 1)
    assert outbox.run_relay("erase", "--key", "ann", "--yes").returncode == 0
    assert bucket.objects() == []
