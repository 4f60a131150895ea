"""The BullMQ version check of `relay doctor`. The server checks are in `sinks.redis.doctor`."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from typing import Any, Final

from sinks.doctor import NOT_CHECKED, BuiltInKind, Finding

MIN_MAJOR_VERSION: Final = 6

OLD_VERSION: Final = BuiltInKind(
    "bullmq_version",
    "problem",
    "Before version 6, resuming a paused queue overwrites the list of the jobs that the relay has added meanwhile.",
    "Upgrade the programs that pause and resume this queue to BullMQ 6, or use `relay pause` instead.",
    "docs/reference/doctor/redis.md#bullmq_version",
    when="A BullMQ queue was last opened or paused by a version before 6.",
    check="Look up the BullMQ version of each program that pauses the queue. Only the `Queue` class for Node records "
    "its version in Redis, and only since 4.18 and 5.20.",
)


def examine_version(queue: str, read: Callable[..., Any]) -> Iterator[Finding]:
    """Yield a finding if a queue is used by an old BullMQ, or may be. `read` runs a command on a key of the queue."""
    # Node's `Queue` records its version in `meta` since 4.18 and 5.20. Workers and other languages' clients do not.
    version = re.match(rb"bullmq:([0-9]{1,4})\.", read("HGET", "meta", "version") or b"")
    if version and int(version[1]) < MIN_MAJOR_VERSION:
        yield OLD_VERSION.found(f'queue "{queue}" was last opened by BullMQ {int(version[1])}')
    elif read("EXISTS", "paused"):  # Only old versions keep a paused queue's jobs in a separate list.
        yield OLD_VERSION.found(f'queue "{queue}" was paused by a BullMQ before {MIN_MAJOR_VERSION}')
    elif not version and read("EXISTS", "meta"):
        yield NOT_CHECKED.found(f'the BullMQ version of queue "{queue}": it records none, as before 4.18 and 5.20')
