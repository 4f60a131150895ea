"""A sink that calls Python functions, in threads or processes, as a job queue without a broker. Start with `sink.py`.
Applications import a handler's `Message` and exceptions from here.
"""

from typing import TYPE_CHECKING

from sinks.basics.deprecation import moved
from sinks.local.message import Defer, Hold, JobFailure, Message, ProcessDied, Reject, Retry, Snooze, TimedOut
from sinks.local.running import current_message, should_stop

__all__ = [
    "Defer",
    "Hold",
    "JobFailure",
    "Message",
    "ProcessDied",
    "Reject",
    "Retry",
    "Snooze",
    "TimedOut",
    "current_message",
    "should_stop",
]

if not TYPE_CHECKING:
    __getattr__ = moved(
        __name__, {"LocalSink": "sinks.local.sink:LocalSink", "LocalOptions": "sinks.local.options:LocalOptions"}
    )
