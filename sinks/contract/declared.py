"""The options that a job declares, such as a queue or a priority. This module needs only the standard library.

A job's own `enqueue` writes these options, but a plain insert or a schedule does not. A worker that gets a message
without them therefore rewrites the message instead of running it. The header `MARK` prevents a second rewrite.
"""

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
"""The options that apply in a sink that consumes a broker. The other options affect only delivery to the broker."""

Declared = Mapping[str, Any]
"""Those of `OPTIONS` that a job sets, as JSON values. They have the names and the units of the writer's `NewRow`."""


@dataclass(frozen=True, slots=True)
class Rewrite(Retry):
    """The outcome of a message that has not run, and must be rewritten with the `options` that it lacks.

    Only the settle distinguishes this outcome from an uncounted `Retry`. If the message came from a broker, the fetcher
    stores it in the outbox, and a worker then rewrites it.
    """

    reason: str = "not started: it lacks options that its job declares"
    counted: bool = False
    options: Declared = field(default_factory=dict, compare=False)


def is_evident(declared: Declared, sinks: str | None, key: str | None, headers: Collection[str]) -> bool:
    """Return whether a message's visible fields satisfy all declared options, so that it needs no `MARK`.

    Args:
        sinks: the message's sink, or several with commas between them.
    """
    if not UNSEEN.isdisjoint(declared):
        return False
    if "sink" in declared:
        message_sinks = {*(sinks or "").split(",")}
        declared_sinks = {*declared["sink"].split(",")}
        if not message_sinks <= declared_sinks:
            return False
    if "key" in declared and key is None:
        return False
    return all(name in headers for name in declared.get("headers", ()))


def missing(declared: Declared, sink: str, key: str | None, headers: Mapping[str, Any]) -> Declared:
    """Return the options with which a message of `sink` must be written again; none if it may run there."""
    if MARK not in headers:
        is_complete = declared.get("queue", sink) == sink and is_evident(declared, sink, key, headers)
        return {} if is_complete else declared
    # During a deployment, old and new code may name different queues. A message that was moved here once stays here.
    return {} if declared.get("queue", sink) == sink or headers[MARK] == sink else {"queue": declared["queue"]}
