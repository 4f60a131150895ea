"""A sink that calls Python functions, in threads or processes, as a job queue without a broker. Start with `sink.py`.
Applications import a handler's `Message` and exceptions from here.
"""

from sinks.local.message import Defer, JobFailure, Message, ProcessDied, Reject, Retry, Snooze, TimedOut
from sinks.local.running import current_message, should_stop

__all__ = [
    "Defer",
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
