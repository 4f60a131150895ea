"""The optional parts of the contract for sinks whose messages end one by one."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable
from typing import NamedTuple

from sinks.base import Message


class Capacity(NamedTuple):
    """The calls that one instance of a sink takes at the same time."""

    calls: int
    """The most calls for all destinations together."""
    calls_each: int
    """The most calls for one destination."""
    messages: int = 1
    """The most messages in a call. They have the same destination."""
    reserved: int = 0
    """The number of `calls` that only a destination without a running call may use."""
    keeps_order: bool = False
    """True if the destination needs its messages in order although the sink is unordered, so that none is set aside."""


class Concurrent(ABC):
    """A sink without a fence whose `send` may run in several threads at once, and during `open` and `close`.

    The relay then sends small batches side by side, so that a slow one delays no other. It keeps the order of each key.
    A probe is still one batch, and may have more messages than `Capacity.messages`.
    """

    @abstractmethod
    def capacity(self, destination: str | None = None) -> Capacity | None:
        """Return the current limits, for one destination or in general. With None in general, the relay sends whole
        batches.
        """


class Uploading(ABC):
    """A sink that has to upload some messages before it can send them."""

    @abstractmethod
    def is_large(self, message: Message) -> bool:
        """Return whether a message needs an upload."""

    @abstractmethod
    def upload(self, message: Message) -> Callable[[], Message]:
        """Return a function that uploads a large message, in any thread. `send` takes its result in the message's
        place, also if the upload has failed.
        """
