"""A queue's redrive policy, by which SQS gives a message up after some receives, whatever has ended them."""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Final

MIN_RECEIVES: Final = 3
"""The lowest `maxReceiveCount` for a local sink: a receive to run a message, one to store it, and a spare one."""

_SUSPECT_CRASHES: Final = 2
"""The `Record.crashes` from which a consumer stores a message instead of running it."""


def max_receives_of(attributes: Mapping[str, str]) -> int | None:
    """Return the `maxReceiveCount` in a queue's attributes; None without a policy."""
    policy = json.loads(attributes.get("RedrivePolicy") or "{}")
    return int(policy.get("maxReceiveCount", 10)) if policy.get("deadLetterTargetArn") else None


def crashes_of(receives: int, max_receives: int | None) -> int:
    """Return the `Record.crashes` of a message that has come for the `receives`th time, of `max_receives`."""
    # SQS also counts a message that a stopping consumer gives back. One such stop is allowed for.
    crashes = max(receives - 2, 0)
    # The last receive is spare, because the first message that is stored may kill the process before the others are.
    is_near_limit = max_receives is not None and receives >= max(max_receives - 1, 2)
    return max(crashes, _SUSPECT_CRASHES) if is_near_limit else crashes
