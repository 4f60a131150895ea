"""A sink that keeps messages in memory: for tests, for benchmarks, and as the shortest example of a sink.

Messages are kept by sink name until `forget` is called. A test can choose the outcomes with a hook.
"""

from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence

from sinks.base import DELIVERED, Batch, Delivered, Message, Outcome, Sink, SinkOptions
from sinks.doctor import Backlog, Examined, Finding
from sinks.key_order import BatchOutcomes

Hook = Callable[[Message], Outcome | None]
"""Returns a message's outcome, or None for delivered. If it raises, `send` raises too, and delivers nothing."""

_delivered: defaultdict[str, list[Message]] = defaultdict(list)
_hooks: dict[str, Hook | None] = {}


def delivered(sink: str) -> list[Message]:
    """Return every message that the sinks of this name delivered in this process, oldest first, with duplicates."""
    return list(_delivered[sink])


def intercept(sink: str, hook: Hook | None) -> None:
    """Let `hook` decide the outcomes of all sinks of this name from now on; None removes the hook."""
    _hooks[sink] = hook


def forget(sink: str) -> None:
    """Drop the delivered messages and the hook of the sinks of this name."""
    _delivered.pop(sink, None)
    _hooks.pop(sink, None)


class MemoryOptions(SinkOptions):
    """This sink is meant for tests. It sends nothing."""

    keep: bool = True
    """If true, messages are kept for `sinks.memory.delivered`. If false, they are discarded, so memory stays flat."""


class MemorySink(Sink[MemoryOptions], Examined):
    """Delivers every message, unless a hook set by `intercept` returns another outcome."""

    Options = MemoryOptions

    def send(self, batch: Batch) -> Sequence[Outcome]:
        hook = _hooks.get(self.config.name)
        outcomes = [DELIVERED] * len(batch.messages) if hook is None else self._decide(hook, batch.messages)
        if self.config.options.keep:
            delivered_messages = [
                m for m, outcome in zip(batch.messages, outcomes, strict=True) if isinstance(outcome, Delivered)
            ]
            _delivered[self.config.name].extend(delivered_messages)
        return outcomes

    def examine(self, backlog: Backlog, seconds: float) -> Iterator[Finding]:
        return iter(())  # There is no broker.

    def _decide(self, hook: Hook, messages: Sequence[Message]) -> list[Outcome]:
        outcomes = BatchOutcomes(messages, ordered=self.config.ordered)
        for position in outcomes.undecided():
            outcomes[position] = hook(messages[position]) or DELIVERED
        return outcomes.complete()
