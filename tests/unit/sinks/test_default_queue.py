"""An empty queue name means the default queue, in every sink that has one."""

import pytest

from sinks.testing import message
from tests.unit.configured import DATABASE, settings

REDIS = 'url = "redis://unused"'


@pytest.mark.parametrize(
    ("sink_type", "keys", "destination"),
    [
        ("sidekiq", REDIS, "queue:default"),
        ("sidekiq", REDIS + '\nqueue = "shop_{header.queue:low}"', "queue:shop_low"),
        ("celery", REDIS, "celery"),
        ("bullmq", REDIS, "default"),
        ("redis-stream", REDIS + '\nstream = "{header.queue:jobs}"', "jobs"),
        ("sqs", 'envelope = "celery"\nregion = "eu-west-1"', "celery"),
        ("rabbitmq", 'envelope = "celery"\nurl = "amqp://unused"', "celery"),
        ("nats", 'subject = "jobs.{header.queue:all}"\nurl = "nats://unused"', "jobs.all"),
    ],
)
def test_an_empty_queue_name_is_the_default(tmp_path, sink_type, keys, destination):
    sink = settings(tmp_path, f'{DATABASE}[sinks.jobs]\ntype = "{sink_type}"\n{keys}').sinks["jobs"].new_sink()
    assert sink.destination(message(1, headers={"queue": ""})) == destination
