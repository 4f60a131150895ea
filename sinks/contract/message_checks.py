"""The interface of a sink that can tell from its options whether it can deliver a message, such as a schedule's."""

from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Sequence
from typing import Any, NamedTuple

Suggest = Callable[[str, Collection[str]], str]
"""A function that takes a wrong name and the valid names, and returns a hint for the user."""


class MessageCheck(NamedTuple):
    kind_problem: str | None = None
    payload_problems: Sequence[str] = ()
    forwarded_to: str | None = None
    """The sink to which this sink would pass the message."""


class ChecksMessages(ABC):
    @classmethod
    @abstractmethod
    def check_message(cls, options: Any, kind: str, payload: Any, suggest: Suggest) -> MessageCheck:
        """Check a message without opening the sink, and without running the application's code."""
