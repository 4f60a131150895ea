"""Finds schedules that are valid, but will not run as intended. Job modules are read as source, and never imported."""

import re
from collections.abc import Iterator
from typing import NamedTuple

from relay.config.key_paths import nearest
from relay.config.schedules import Schedule
from relay.config.settings import Settings, SinkSettings
from relay.config.zones import misreading
from sinks.basics.patterns import matches
from sinks.contract.message_checks import ChecksMessages


class Objection(NamedTuple):
    """A warning about one setting of a schedule."""

    schedule: str
    key: str
    text: str


def objections(settings: Settings) -> Iterator[Objection]:
    """Yield the warnings for all schedules in `settings`."""
    for name, schedule in settings.schedules.items():
        for key, text in dict.fromkeys(_check(schedule, settings)):
            yield Objection(name, key, text)


def _check(schedule: Schedule, settings: Settings) -> Iterator[tuple[str, str]]:
    if text := misreading(schedule.timezone):
        yield "timezone", text
    if text := _day_fields_warning(schedule.cron):
        yield "cron", text
    routed_sinks = [route.sink for route in settings.routes if matches(route.kind, schedule.kind)]
    if schedule.sink is None and not routed_sinks:
        yield "kind", "no route matches it, so the schedule cannot run: add a route"
    for name in [schedule.sink] if schedule.sink else routed_sinks:
        sink = settings.sinks[name]
        for consumer in settings.sinks.values():
            if _consumes(consumer, sink, schedule.kind):
                yield from _check_sink(schedule, consumer, settings, is_shared=True)
        yield from _check_sink(schedule, sink, settings, is_shared=False)


def _day_fields_warning(cron: str) -> str | None:
    """Return a warning if both fields of days are set, and the expression probably means that both must match."""
    fields = cron.split()
    days = fields[-3]
    weekdays = fields[-1]
    if days[0] == "*" or weekdays[0] == "*":
        return None
    span = re.fullmatch(r"(\d+)-(\d+)", days)
    # Two forms suggest that both fields are meant to match: six fields, as in Spring, which requires both, and a
    # seven-day range, which usually means something like "the first Monday".
    is_seven_days = span is not None and int(span[2]) - int(span[1]) == 6
    if len(fields) != 6 and not is_seven_days:
        return None
    return (
        f"it runs on the days {days} of each month, and also on every {weekdays}, as in cron and unlike in Spring: "
        'the first Monday is "0 9 * * MON#1"'
    )


def _consumes(sink: SinkSettings, source: SinkSettings, kind: str) -> bool:
    if sink.consume is None or sink.consume.sink != source.name:
        return False
    return any(matches(pattern, kind) for pattern in sink.consume.kinds)


def _check_sink(
    schedule: Schedule, sink: SinkSettings, settings: Settings, *, is_shared: bool
) -> Iterator[tuple[str, str]]:
    """Yield a (setting, warning) pair for each mismatch between the schedule and the sink.

    `is_shared` is True if the sink reads the message from a broker, where it may be meant for another program.
    """
    if issubclass(sink.sink_class, ChecksMessages):
        check = sink.sink_class.check_message(sink.options, schedule.kind, schedule.payload, nearest)
        if check.kind_problem and not is_shared:
            yield "kind", f'sink "{sink.name}" {check.kind_problem}, so its runs would wait'
        yield from (("payload", problem) for problem in check.payload_problems)
        sink = settings.sinks.get(check.forwarded_to or sink.name, sink)
    # A key in an unordered sink needs no warning in two cases: Kafka uses it as the record's key, or a dedupe_key
    # already prevents overlapping runs. With "replace" it does not, because a new tick can be queued during a run.
    prevents_overlap = schedule.dedupe_key is not None and schedule.on_duplicate != "replace" and not is_shared
    if schedule.key is not None and not (sink.ordered or sink.type == "kafka" or prevents_overlap):
        yield "key", f'sink "{sink.name}" keeps no order, so runs overlap: give it order = "key", or remove the key'
