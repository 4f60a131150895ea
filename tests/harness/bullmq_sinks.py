"""BullMQ sinks for tests, and the Redis commands that they need."""

from contextlib import closing

from sinks.base import SinkConfig
from sinks.redis.bullmq.options import BullMqOptions
from sinks.redis.bullmq.sink import BullMqSink
from sinks.testing import batch

COMMANDS = "evalsha eval ping exists del incr hget hmget hset hmset xadd lpush rpush llen zadd"
"""As docs/sinks/bullmq.md lists them."""


def opened(url, *, ordered=False, send_timeout=20.0, **options):
    return closing(BullMqSink(SinkConfig("jobs", BullMqOptions(url=url, **options), send_timeout, ordered)))


def send(sink, *messages):
    return list(sink.send(batch(messages)))
