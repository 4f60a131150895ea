"""The former place of `sinks.aws.batch_sender`."""

from sinks.deprecation import moved

_MOVED = "BatchSender"
__getattr__ = moved(__name__, {name: f"sinks.aws.batch_sender:{name}" for name in _MOVED.split()})
