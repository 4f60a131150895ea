"""Finds out whether a topic drops its messages, because it has neither a confirmed subscription nor an archive."""

from __future__ import annotations

import threading
import time
from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from enum import Enum, auto
from typing import Final, Protocol

from sinks.shared.aws.errors import Cause, Refused

PAGE_SIZE: Final = 100
"""The number of subscriptions in a full response of `ListSubscriptionsByTopic`."""


class Topics(Protocol):
    """The calls that read a topic. They raise `AwsError`."""

    def attributes(self, arn: str) -> Mapping[str, str]: ...

    def subscriptions(self, arn: str) -> Sequence[Mapping[str, str]]: ...


class Verdict(Enum):
    """What a topic does with a message."""

    DROPS = auto()
    KEEPS = auto()
    HIDDEN = auto()


INTERVALS_S: Final = {Verdict.DROPS: 1.0, Verdict.KEEPS: 10.0, Verdict.HIDDEN: 300.0}
"""Seconds until a topic is read again. AWS throttles `ListSubscriptionsByTopic` at 30 calls a second."""


def has_subscriber(subscriptions: Sequence[Mapping[str, str]]) -> bool:
    """Return whether the first page of a topic's subscriptions has a confirmed one, or the next page may."""
    # An unconfirmed subscription has a word in place of its ARN.
    is_any_confirmed = any(subscription["SubscriptionArn"].startswith("arn:") for subscription in subscriptions)
    return is_any_confirmed or len(subscriptions) >= PAGE_SIZE


def has_archive(attributes: Mapping[str, str]) -> bool:
    return "MessageRetentionPeriod" in attributes.get("ArchivePolicy", "")


class SubscriptionCheck:
    """A cache of verdicts on topics. Any thread may use it."""

    def __init__(self, topics: Topics) -> None:
        self._topics = topics
        self._verdicts: dict[str, tuple[Verdict, float]] = {}
        """Each topic's verdict, and the monotonic time at which it expires."""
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
        subscriptions = _unless_hidden(self._topics.subscriptions, arn)
        if subscriptions is not None and has_subscriber(subscriptions):
            return Verdict.KEEPS
        attributes = _unless_hidden(self._topics.attributes, arn)
        if attributes is None:
            may_have_archive = arn.endswith(".fifo")
            return Verdict.HIDDEN if subscriptions is None or may_have_archive else Verdict.DROPS
        if has_archive(attributes):
            return Verdict.KEEPS
        # The count is the second choice, because emulators leave it at 0.
        if subscriptions is not None or attributes.get("SubscriptionsConfirmed") == "0":
            return Verdict.DROPS
        return Verdict.HIDDEN


def _unless_hidden[T](read: Callable[[str], T], arn: str) -> T | None:
    """Return `read(arn)`, or None if the sender lacks the permission, or an emulator lacks the call."""
    try:
        return read(arn)
    except KeyError:
        return None
    except Refused as error:
        if error.cause in (Cause.DENIED, Cause.CONTENT, Cause.OTHER):
            return None
        raise
