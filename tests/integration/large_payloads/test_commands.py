"""The doctor, the configuration and adoptions of a sink with `large_payloads`."""

import json
from contextlib import closing
from uuid import uuid4

import pytest

from relay.adopt.jobs import Content
from relay.adopt.polling.limits import SinkLimits
from relay.basics.installation import install_command
from relay.config.effective import load_effective
from relay.config.load import load
from relay.errors import ConfigError
from sinks.large_payloads import sink as wrapper
from tests.servers.moto import REGION

REDIS = {"type": "redis-stream", "url": "redis://127.0.0.1:1"}
SQS = {"type": "sqs", "queue": "orders", "region": REGION}
TABLE = {"bucket": "payloads"}


def environment(**keys):
    return {"RELAY_DATABASE_URL": "postgresql://127.0.0.1/app", "RELAY_SINKS": json.dumps({"main": keys})}


def test_the_doctor_checks_the_bucket_and_finds_no_message_too_large(system, moto, bucket):
    queue = moto.sqs.create_queue(QueueName=bucket.name)["QueueUrl"]
    system.configure(**SQS | {"queue": queue}, client=moto.client(), large_payloads=bucket.table())
    system.insert(size=2**21)
    report = system.doctor()
    assert report.one("storage_no_expiry")["sink"] == "main"
    assert report.all("sqs_size_limit") == []


@pytest.mark.parametrize(
    ("keys", "place"),
    [
        *(({**REDIS, "type": name}, "large_payloads") for name in ("sidekiq", "celery", "bullmq")),
        ({"type": "rabbitmq", "url": "amqp://127.0.0.1", "envelope": "celery"}, "large_payloads"),
        ({"type": "http", "url": "http://127.0.0.1"}, "large_payloads"),
        ({"type": "memory"}, "large_payloads"),
        ({**SQS, "attributes": [*"abcde"]}, "attributes"),
        ({**REDIS, "large_payloads": {"bucket": "s3://payloads/shop"}}, "large_payloads.bucket"),
        ({**REDIS, "large_payloads": {**TABLE, "prefix": "a/../b"}}, "large_payloads.prefix"),
        ({**REDIS, "large_payloads": {**TABLE, "client": {"secret": "hunter2"}}}, "large_payloads"),
        ({**REDIS, "large_payloads": {**TABLE, "client": {"endpoint_url": 9000}}}, "large_payloads"),
        ({**REDIS, "large_payloads": {**TABLE, "client": {"config": {"nothing": 1}}}}, "large_payloads"),
        *(
            ({**REDIS, "large_payloads": {**TABLE, "upload": upload}}, "large_payloads.upload")
            for upload in ({"SSECustomerKey": "hunter2"}, {"SSEKMSKeyId": "a"}, {"ACL": 1}, {"BucketKeyEnabled": "x"})
        ),
    ],
)
def test_job_sinks_and_mistakes_are_refused(keys, place):
    with pytest.raises(ConfigError, match=f"sinks.main.{place}: expected") as raised:
        load(None, environment(**{"large_payloads": TABLE, **keys}))
    assert "hunter2" not in str(raised.value)


def test_an_object_gets_the_kms_key_also_from_environment_variables(moto, bucket):
    upload = {"ServerSideEncryption": "aws:kms", "SSEKMSKeyId": "alias/payloads", "BucketKeyEnabled": True}
    variables = {f"RELAY_SINKS__MAIN__LARGE_PAYLOADS__UPLOAD__{name.upper()}": str(upload[name]) for name in upload}
    options = load(None, environment(**REDIS, large_payloads=bucket.table()) | variables).sinks["main"].large_payloads
    with closing(wrapper.open_storage(options, "main", 60)) as storage:
        head = moto.s3.head_object(Bucket=bucket.name, Key=storage.put(uuid4(), b"1").key)
    assert {name: head[name] for name in upload} == upload


def test_the_missing_extra_is_named(monkeypatch):
    monkeypatch.setattr(wrapper, "find_spec", lambda name: None)
    with pytest.raises(ConfigError) as raised:
        load(None, environment(**REDIS, large_payloads=TABLE))
    assert install_command("s3") in str(raised.value)


def test_a_bucket_s_url_is_taken_and_keys_are_masked():
    table = {"bucket": "s3://payloads/", "client": {"aws_secret_access_key": "hunter2"}}
    shown = {one.key: one.value for one in load_effective(None, environment(**REDIS, large_payloads=table))}
    assert shown["sinks.main.large_payloads.bucket"] == "payloads"
    assert "hunter2" not in str(shown)


def test_only_a_sink_with_the_table_is_wrapped_and_adopts_large_jobs():
    plain, referring = (
        load(None, environment(**SQS, **keys)).sinks["main"] for keys in ({}, {"large_payloads": TABLE})
    )
    assert type(plain.new_sink()) is plain.sink_class
    job = Content(kind="a", payload=json.dumps("x" * 2**21))
    assert [SinkLimits(sink).refusal(job, {}) is None for sink in (plain, referring)] == [False, True]
