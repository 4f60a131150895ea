"""Deprecated: this module has moved to `sinks.redis.stream`."""

from sinks.basics.deprecation import moved

__getattr__ = moved(
    __name__,
    {
        "RedisStreamSink": "sinks.redis.stream:RedisStreamSink",
        "RedisStreamOptions": "sinks.redis.stream:RedisStreamOptions",
    },
)
