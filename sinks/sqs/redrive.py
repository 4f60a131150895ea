"""A queue's redrive policy: SQS dead-letters a message after a number of receives, regardless of their outcomes."""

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
    """Estimate `Record.crashes` from a message's receive count and the queue's `maxReceiveCount`."""
    # Subtract the current receive, and allow for one release by a stopping consumer, which SQS counts too.
    crashes = max(receives - 2, 0)
    # Store a message one receive before the limit. The first stored message may crash the process before the others are
    # stored, and those then need another receive.
    is_near_limit = max_receives is not None and receives >= max(max_receives - 1, 2)
    return max(crashes, _SUSPECT_CRASHES) if is_near_limit else crashes
