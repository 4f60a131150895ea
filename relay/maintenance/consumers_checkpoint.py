"""Records a sink's current position in its broker, and checks whether the consumers have acknowledged that far."""

from collections.abc import Callable, Iterable, Mapping
from contextlib import ExitStack, closing
from dataclasses import replace
from typing import Final, cast

from sinks.base import Sink
from sinks.contract.sources import Consumable, Consume, Owner, Subscription
from sinks.receipts import Consumed

UNUSED_LEASE_S: Final = 60.0
"""The lease of a source that only counts the lag, and so never joins its group."""


class ConsumersCheckpoint:
    """A position in the broker of `sink`, recorded at the first check of each consumer. `close` also closes `sink`.

    Args:
        consumers: the `consume` setting of each local sink that reads from this broker, by the local sink's name.
    """

    def __init__(self, sink: Sink, consumers: Mapping[str, Consume]) -> None:
        self._sink = sink
        self._consumers = consumers
        self._connections = ExitStack()
        self._connections.enter_context(closing(sink))
        self._checks: dict[str | None, Callable[[], bool]] = {}
        """The check for each local sink, by name. The key None holds the check for the `consumer_groups`."""

    def is_passed_by(self, names: Iterable[str]) -> bool:
        """Return whether these local sinks and the `consumer_groups` have acknowledged up to the checkpoint.

        Raises:
            SinkUnavailable: the broker did not answer, or does not know one of the `consumer_groups`.
            BadOption: a local sink's `consume` does not fit the broker.
        """
        check_names = (None, *names)
        for name in check_names:
            if name not in self._checks:
                self._checks[name] = self._new_groups_check() if name is None else self._new_consumer_check(name)
        return all(self._checks[name]() for name in check_names)

    def close(self) -> None:
        self._connections.close()

    def _new_groups_check(self) -> Callable[[], bool]:
        sink = self._sink
        return (
            sink.checkpoint()
            if isinstance(sink, Consumed) and sink.consumer_groups(sink.config.options)
            else _always_passed
        )

    def _new_consumer_check(self, name: str) -> Callable[[], bool]:
        sink = self._sink
        consume = self._consumers[name]
        group = consume.group or name
        subscription = Subscription(group, consume.destinations, consume.kinds, False, UNUSED_LEASE_S)
        source = self._connections.enter_context(closing(cast(Consumable, sink).source(subscription, Owner())))
        if not source.lag():
            return _always_passed
        # The sink may still send keys that are not being handed over, so the consumer's lag may never reach 0. If the
        # broker supports it, wait only until the consumer has passed the broker's current position.
        if isinstance(sink, Consumed) and sink.sole_destination and {*consume.destinations} <= {sink.sole_destination}:
            options = sink.config.options.model_copy(update={"consumer_groups": (group,)})
            if group in sink.consumer_groups(options):
                reader = type(sink)(replace(sink.config, options=options))
                return self._connections.enter_context(closing(reader)).checkpoint()
        return lambda: not source.lag()


def _always_passed() -> bool:
    return True
