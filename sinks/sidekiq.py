"""Deprecated: this module has moved to `sinks.redis.sidekiq`."""

from sinks.basics.deprecation import moved

__getattr__ = moved(
    __name__, {"SidekiqSink": "sinks.redis.sidekiq:SidekiqSink", "SidekiqOptions": "sinks.redis.sidekiq:SidekiqOptions"}
)
