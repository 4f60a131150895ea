"""Gives a running job access to its own state. Like `message.py`, this module needs only the standard library."""

from contextvars import ContextVar
from dataclasses import dataclass
from typing import Final

from sinks.local.message import Message


@dataclass(slots=True, eq=False)
class Running:
    """The state of the job that runs in the current context."""

    message: Message
    is_asked_to_stop: bool = False
    polls: bool = False
    """True once the job has called `should_stop`."""
    is_interrupted: bool = False
    """True once an interrupt has reached the job's code."""


RUNNING: Final[ContextVar[Running | None]] = ContextVar("running job", default=None)


class Interrupted(BaseException):
    """Raised inside a plain function that has to stop. A `finally` block runs; `except Exception` does not see it."""

    def __init__(self) -> None:
        super().__init__()
        # This runs in the job's own thread, so it shows that the thread is back from any blocking call.
        if (running := RUNNING.get()) is not None:
            running.is_interrupted = True


def current_message() -> Message:
    """Return the message of the running job.

    Raises:
        LookupError: no job runs in this thread or task.
    """
    if (running := RUNNING.get()) is None:
        raise LookupError("no job runs in this thread or task: in a test, call JOB.handle(Message.build(…))")
    return running.message


def should_stop() -> bool:
    """Return True if the running job should end soon: the relay is stopping, the job's `timeout` is over, its lease is
    lost, or an operator has cancelled it. Outside a job, return False.

    To be run again, raise `Snooze`. A job that returns counts as done.
    """
    if (running := RUNNING.get()) is None:
        return False
    running.polls = True
    return running.is_asked_to_stop
