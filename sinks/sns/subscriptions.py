"""Finds out whether a topic drops its messages, because it has neither a confirmed subscription nor an archive."""

import threading
import time
from collections import defaultdict
from collections.abc import Callable, Mapping
from enum import Enum, auto
from typing import Final, Protocol

from sinks.shared.aws.errors import Cause, Refused

DENIAL_TTL_S: Final = 300.0
"""Seconds for which a denied call is not repeated."""


class Topics(Protocol):
    """The calls that read a topic. They raise `AwsError`."""

    def attributes(self, arn: str) -> Mapping[str, str]: ...

    def may_have_subscriber(self, arn: str) -> bool: ...


class Verdict(Enum):
    """What a topic does with a message. One that hides its settings is taken to keep it."""

    DROPS = auto()
    KEEPS = auto()


INTERVALS_S: Final = {Verdict.DROPS: 1.0, Verdict.KEEPS: 10.0}
"""Seconds until a topic is read again. AWS throttles `ListSubscriptionsByTopic` at 30 calls a second."""


def has_archive(attributes: Mapping[str, str]) -> bool:
    return "MessageRetentionPeriod" in attributes.get("ArchivePolicy", "")


class SubscriptionCheck:
    """A cache of verdicts on topics. Any thread may use it."""

    def __init__(self, topics: Topics) -> None:
        self._topics = topics
        self._verdicts: dict[str, tuple[Verdict, float]] = {}
        """Each topic's verdict, and the monotonic time at which it expires."""
        self._hidden_until: dict[tuple[Callable[[str], object], str], float] = {}
        """The monotonic time until which a call is not repeated for a topic."""
        self._locks: defaultdict[str, threading.Lock] = defaultdict(threading.Lock)

    def drops(self, arn: str) -> bool:
        """Return whether a topic is seen to drop messages. Raises `AwsError`."""
        with self._locks[arn]:  # Calls that begin together share one look-up.
            verdict, until = self._verdicts.get(arn, (None, 0.0))
            if verdict is None or until <= time.monotonic():
                try:
                    verdict = self._judge(arn)
                except Refused:
                    # Reading is throttled long before publishing is, so the last verdict stands.
                    if verdict is None:
                        raise
                self._verdicts[arn] = (verdict, time.monotonic() + INTERVALS_S[verdict])
            return verdict is Verdict.DROPS

    def _judge(self, arn: str) -> Verdict:
        has_subscriber = self._unless_hidden(self._topics.may_have_subscriber, arn)
        if has_subscriber:
            return Verdict.KEEPS
        attributes = self._unless_hidden(self._topics.attributes, arn)
        if attributes is None:
            may_have_archive = arn.endswith(".fifo")
            return Verdict.KEEPS if has_subscriber is None or may_have_archive else Verdict.DROPS
        if has_subscriber is None:
            # The count is the second choice, because emulators leave it at 0.
            has_subscriber = attributes.get("SubscriptionsConfirmed") != "0"
        return Verdict.KEEPS if has_subscriber or has_archive(attributes) else Verdict.DROPS

    def _unless_hidden[T](self, read: Callable[[str], T], arn: str) -> T | None:
        """Return `read(arn)`, or None if the sender lacks the permission, or an emulator lacks the call."""
        if time.monotonic() < self._hidden_until.get((read, arn), 0.0):
            return None
        try:
            return read(arn)
        except KeyError:
            pass
        except Refused as error:
            if error.cause not in (Cause.DENIED, Cause.CONTENT, Cause.OTHER):
                raise
        self._hidden_until[read, arn] = time.monotonic() + DENIAL_TTL_S
        return None
