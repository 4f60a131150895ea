"""The former place of `sinks.aws.failures`."""

from sinks.deprecation import moved

_MOVED = "MAX_RETRY_DELAY_S Failures ConcurrencyLimit retry_later"
__getattr__ = moved(__name__, {name: f"sinks.aws.failures:{name}" for name in _MOVED.split()})
