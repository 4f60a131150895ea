"""Reads and checks `consume`, the setting with which a local sink reads jobs from another sink's broker."""

from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import cache
from typing import cast

from relay.config.interpolation import parsed_or_text
from relay.config.key_paths import find, nearest
from relay.config.settings import SinkSettings
from relay.config.sources import Sources
from relay.config.validation import build
from sinks.base import BadOption
from sinks.basics.patterns import matches
from sinks.contract.sources import Consumable, Consume, ForHandlers, Owner, Source, Subscription


def source_name(sources: Sources, name: str) -> str | None:
    """Return the name of the sink that the sink `name` consumes; None if there is none."""
    consume = sources.expanded("sinks", name, "consume")
    source = find(parsed_or_text(consume) if isinstance(consume, str) else consume, ("sink",))
    return source if isinstance(source, str) else None


def is_consumed(sources: Sources, name: str) -> bool:
    """Return whether a sink of this configuration consumes the sink `name`."""
    return any(source_name(sources, other) == name for other in sources.at("sinks") or ())


def is_routed_to(sources: Sources, name: str) -> bool:
    """Return whether a route of this configuration leads to the sink `name`."""
    routes = sources.expanded("routes") if sources.at("routes") else ()
    return any(isinstance(route, dict) and route.get("sink") == name for route in routes)


def open_source(sink: SinkSettings) -> Source:
    """Open a consuming sink's broker source, to read its lag or to rewind it. The caller must close the source."""
    broker = cast(SinkSettings, sink.source)
    return cast(Consumable, broker.sink_class(broker.config)).source(sink.subscription, Owner())


def with_source(
    sources: Sources, sink: SinkSettings, read: Callable[[Sources, str], SinkSettings | None], *, check: bool
) -> SinkSettings:
    """Return a sink with its `source`, if it consumes one. Problems are recorded in `sources`.

    Args:
        read: reads the settings of another sink.
        check: False skips the checks that build a broker's sink, because its settings may be incomplete.
    """
    path = ("sinks", sink.name)
    if sink.for_handlers and not issubclass(sink.sink_class, ForHandlers):
        sources.problem((*path, "for_handlers"), "this key only for a sink of the type kafka, sqs, sns or redis-stream")
    if sink.consume is None:
        return sink
    foreign_kind = sink.consume.foreign_kind
    if foreign_kind and not any(matches(pattern, foreign_kind) for pattern in sink.consume.kinds):
        sources.problem((*path, "consume", "foreign_kind"), "a kind that consume.kinds matches, or nothing would run")
    name = sink.consume.sink
    names = sources.at("sinks")
    if name not in names:
        sources.problem((*path, "consume", "sink"), f"a configured sink ({nearest(name, names)})")
        return sink
    scratch = sources.copy(same_files=True)
    source = None if source_name(sources, name) else read(scratch, name)
    if scratch.problems:
        sources.problem((*path, "consume", "sink"), f"a valid sink ({scratch.problems[0]})")
    elif source is None or not issubclass(source.sink_class, Consumable):
        sources.problem((*path, "consume", "sink"), "a sink of the type kafka, sqs or redis-stream")
    else:
        sink = sink.model_copy(update={"source": source})
        try:
            _check_consumer(sink, source, sources, makes_source=check)
        except BadOption as error:
            sources.problem((*path, error.name), error.expected)
        else:
            conflicts = _conflicts(sources, sink, read) if check else ()
            # Both sinks get the problem: if one of them ran, it would take the messages of the other.
            for other, conflict in conflicts:
                cause = f'each message would reach only one sink, as sink "{other}" also reads {conflict}'
                sources.problem((*path, "consume"), f"messages that no other sink takes ({cause})")
    return sink


def _conflicts(
    sources: Sources, sink: SinkSettings, read: Callable[[Sources, str], SinkSettings | None]
) -> Iterator[tuple[str, str]]:
    """Yield each other sink that would take messages away from `sink`, with the text of `Source.conflict_with`.

    Sinks that are invalid are left out, because they report their own problems.
    """

    @cache
    def broker_of(name: str) -> Consumable | None:
        if name not in sources.at("sinks") or source_name(sources, name):
            return None
        scratch = sources.copy()
        broker_settings = read(scratch, name)
        if scratch.problems or broker_settings is None or not issubclass(broker_settings.sink_class, Consumable):
            return None
        return cast(Consumable, broker_settings.sink_class(broker_settings.config))

    source = open_source(sink)
    for other_name in sources.at("sinks"):
        if other_name == sink.name or not source_name(sources, other_name):
            continue
        scratch = sources.copy()
        path = ("sinks", other_name, "consume")
        scratch.resolve(path)
        keys = build(scratch, Consume, path)
        if scratch.problems or keys is None:
            continue
        if (broker := broker_of(keys.sink)) is None:
            continue
        subscription = Subscription(keys.group or other_name, keys.destinations, keys.kinds, False, sink.lease)
        with suppress(BadOption):
            if conflict := source.conflict_with(broker.source(subscription, Owner())):
                yield other_name, conflict


def _check_consumer(sink: SinkSettings, source: SinkSettings, sources: Sources, *, makes_source: bool) -> None:
    if sink.rate:
        raise BadOption("rate", f'no rate beside consume, as it would limit only retries: give it to "{source.name}"')
    if source.large_payloads is not None:
        raise BadOption("consume", "a sink without large_payloads: a local sink does not fetch them")
    if sink.ordered and is_routed_to(sources, source.name) and not source.ordered:
        raise BadOption("order", f'"key" only if sink "{source.name}" has it too, or the broker gets no order to keep')
    if makes_source:
        open_source(sink)
