"""Warns at a relay's start if its container has too little memory for the byte limits of its sinks and adoptions.

The kernel kills such a relay without any log message, and the next relay then reads the same message.
docs/operations/deploy.md has the sizing rule, and benchmarks/sizing.py measures the two constants below.
"""

from collections.abc import Collection, Iterator
from contextlib import suppress
from pathlib import Path, PurePosixPath
from typing import Final

from relay.config.settings import Settings
from relay.runtime.log import log
from sinks.quantities import about_size

IDLE_BYTES: Final = 100 * 2**20
"""The memory of a process without messages."""
COPIES: Final = 6
"""The bytes of memory for each byte that is being sent. The database driver, the sink and its client each copy the
data.
"""


def warn_of_small_container(settings: Settings, only: Collection[str], processes: int, root: Path = Path("/")) -> None:
    """Log a warning if full batches and one message of the maximum size would exceed the memory limit.

    Args:
        only: the names of the sinks that the relay serves; empty for all.
        root: the folder that has `proc` and `sys`.
    """
    sinks = [sink for sink in settings.sinks.values() if not only or sink.name in only]
    adoptions = [adoption for adoption in settings.adopt.values() if not only or adoption.sink in only]
    batch_bytes = sum(sink.workers * sink.batch_bytes for sink in sinks) + sum(
        adoption.batch_bytes for adoption in adoptions
    )
    # The sizing rule reserves memory for one message of the maximum size. That reserve usually covers the second
    # batches of `overlap` too.
    overlap_bytes = sum(sink.batch_bytes for sink in sinks if sink.peak_workers > sink.workers)
    # A message of the maximum size is read alone, so it replaces a batch, and only its excess needs extra memory.
    excesses = [sink.message_bytes - sink.batch_bytes for sink in sinks]
    excesses += [adoption.message_bytes - adoption.batch_bytes for adoption in adoptions]
    reserve_bytes = max([overlap_bytes, *excesses])
    base_bytes = processes * (IDLE_BYTES + COPIES * batch_bytes)
    needed_bytes = base_bytes + COPIES * reserve_bytes
    limit = min(_memory_limits(root), default=None)
    if limit is None or needed_bytes <= limit:
        return
    fitting_mib = (limit - base_bytes) // COPIES // 2**20
    remedy = f"message_bytes to {fitting_mib}MiB" if fitting_mib > 0 else "message_bytes, batch_bytes and workers"
    log.warning(
        f"the relay may be killed for memory: raise its limit, or lower {remedy}",
        code="memory_too_small",
        limit=about_size(limit),
        needed=about_size(needed_bytes),
        see="relay docs operations/deploy.md#how-much-memory",
    )


def _memory_limits(root: Path) -> Iterator[int]:
    """Yield the limits of this process's control group and of those above it, in bytes."""
    try:
        groups = [line.split(":", 2) for line in (root / "proc/self/cgroup").read_text(errors="replace").splitlines()]
    except OSError:  # This is not Linux.
        return
    for _, controllers, name in groups:
        if not controllers:  # Version 2 has one tree for all controllers.
            mount = root / "sys/fs/cgroup"
            file = "memory.max"
        elif "memory" in controllers.split(","):
            mount = root / "sys/fs/cgroup/memory"
            file = "memory.limit_in_bytes"
        else:
            continue
        # Try the parent folders too. A container may see the host's path for its group, while the group itself is
        # mounted at the root.
        group = PurePosixPath(name.lstrip("/"))
        for folder in (group, *group.parents):
            with suppress(OSError, ValueError):  # "max" means no limit.
                yield int((mount / folder / file).read_text())
