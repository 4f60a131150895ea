"""What a job declares for its messages, such as a queue or a priority. It needs only the standard library.

The job's own `enqueue` writes these options. A plain insert or a schedule knows nothing of them. So a worker that gets
a message without them does not run it, and has it written again with them. The header `MARK` limits that to once.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from typing import Any, Final

from sinks.contract.outcomes import Retry

MARK: Final = "relay.declared"
"""The header of a message whose options are final. A worker sets it to the name of the message's sink."""
UNSEEN: Final = frozenset({"priority", "dedupe_key", "run_at", "delay", "expires_at", "lifetime"})
"""The options that a sink cannot see in a message."""
OPTIONS: Final = UNSEEN | {"queue", "sink", "key", "headers", "on_duplicate", "max_wait"}
AFTER_BROKER: Final = frozenset({"queue", "key", "headers"})
"""The options that apply in a sink that consumes a broker. The others are about the way to the broker."""

Declared = Mapping[str, Any]
"""Those of `OPTIONS` that a job sets, as JSON values. They have the names and the units of the writer's `NewRow`."""


@dataclass(frozen=True, slots=True)
class Rewrite(Retry):
    """The outcome of a message that has not run, and is to be written again with `options` where it has none.

    Only the settle tells it from an uncounted `Retry`. A fetcher stores the message, and a worker then rewrites it.
    """

    reason: str = "not started: it lacks options that its job declares"
    counted: bool = False
    options: Declared = field(default_factory=dict, compare=False)


def is_evident(declared: Declared, sinks: str | None, key: str | None, headers: Collection[str]) -> bool:
    """Return whether a message shows by itself that it has what its job declares, so that it needs no `MARK`.

    Args:
        sinks: the message's sink, or several with commas between them.
    """
    return (
        UNSEEN.isdisjoint(declared)
        and ("sink" not in declared or {*(sinks or "").split(",")} <= {*declared["sink"].split(",")})
        and ("key" not in declared or key is not None)
        and all(name in headers for name in declared.get("headers", ()))
    )


def missing(declared: Declared, sink: str, key: str | None, headers: Mapping[str, Any]) -> Declared:
    """Return the options with which a message of `sink` must be written again; none if it may run there."""
    if MARK not in headers:
        is_complete = declared.get("queue", sink) == sink and is_evident(declared, sink, key, headers)
        return {} if is_complete else declared
    # During a deployment, old and new code may name different queues. A message that was moved here once stays here.
    return {} if declared.get("queue", sink) == sink or headers[MARK] == sink else {"queue": declared["queue"]}
