"""Generates rows whose values lie around the limits that a condition may have. The same SQL gets the same rows."""

import json
import re
from collections.abc import Iterator
from contextlib import suppress
from datetime import UTC, datetime, timedelta, tzinfo
from random import Random
from typing import Final
from zoneinfo import ZoneInfo

from relay.adopt.libraries.custom_table.catalog import Column
from relay.adopt.libraries.custom_table.checks import JSON_TYPES
from relay.adopt.libraries.custom_table.trials.trial import NUMBER_TYPES, TEXT_TYPES, TIME_TYPES, Row, Trial
from relay.adopt.libraries.sql_text import names_in, strings_in

ROWS: Final = 1000
LARGEST_OFFSET_S: Final = 14 * 3600
"""The largest distance of a time zone from UTC."""
LONGEST_DURATION_S: Final = 30 * 365 * 86_400
_UNITS_S: Final = (0.001, 1, 60, 3600, 86_400, 7 * 86_400)
_TIME: Final = re.compile(r"\d{4}-\d\d-\d\d(?:[ T]\d\d:\d\d(?::\d\d(?:\.\d+)?)?)?")


class RowGenerator:
    """Generates values for the columns that `source` names. Times without a zone are local times of `zone`."""

    def __init__(self, trial: Trial, source: str, zone: str = "UTC") -> None:
        self._types = trial.types
        self._zone = _zone_named(zone)
        names = names_in(source)
        self._columns = [column for column in trial.definition.columns.values() if column.name in names]
        self._random = Random(0)
        self._strings = strings_in(source)
        self._numbers = sorted({int(digits) for digits in re.findall(r"\d{1,18}", _TIME.sub("", source))})
        self._now = datetime.now(UTC).replace(microsecond=0)
        self.named_times = [time.replace(tzinfo=self._zone) for time in times_in(source)]
        """The times that `source` has as constants."""
        durations_s = (number * unit_s for number in self._numbers for unit_s in _UNITS_S)
        self._long_durations_s = [s for s in durations_s if LARGEST_OFFSET_S <= s <= LONGEST_DURATION_S]
        month_counts = (number * months for number in self._numbers for months in (1, 12))
        self._month_counts = [count for count in month_counts if 0 < count <= 360]

    def varied_rows(self) -> list[Row]:
        """Return rows in which every time varies. Other columns sometimes keep the value of a real row."""
        clocks = (self._clock() for _ in range(ROWS))
        return [
            Row(clock, {column.name: self._value(column, clock) for column in self._columns if self._varies(column)})
            for clock in clocks
        ]

    def new_rows(self) -> list[tuple[int, Row]]:
        """Return rows as an application might insert them, each with its number of columns that lack their default."""
        rows = []
        for _ in range(ROWS):
            clock = self._clock()
            defaults = {column.name: self._default(column, clock) for column in self._columns}
            changes = {column.name: self._value(column, clock) for column in self._columns if self._chance(0.3)}
            rows.append((len(changes.items() - defaults.items()), Row(clock, defaults | changes)))
        return rows

    def rows_at(self, time: datetime) -> list[Row]:
        """Return three rows with this time. Their numbers are the time in seconds, in milliseconds, and zero."""
        columns = [column for column in self._columns if column.name in self._types]
        clock = time + timedelta(seconds=1)
        return [
            Row(clock, {column.name: self._time_as(self._types[column.name], time, per_second) for column in columns})
            for per_second in (1, 1000, 0)
        ]

    def _varies(self, column: Column) -> bool:
        type_name = self._types.get(column.name)
        return type_name in TIME_TYPES or self._chance(0.8 if type_name or column.labels else 0.2)

    def _clock(self) -> datetime:
        """Return a time in winter or in summer, far from any change of a zone's offset."""
        start = datetime(self._now.year + 1, self._random.choice((1, 7)), 15, tzinfo=UTC)
        return start + timedelta(seconds=self._random.randrange(7 * 86_400))

    def _default(self, column: Column, clock: datetime) -> str | None:
        type_name = self._types.get(column.name)
        constant = next(iter(strings_in(column.default or "")), None)
        if not (column.default or column.not_null):
            return None
        if type_name in TIME_TYPES:
            is_fixed = (column.default or "").startswith("'")
            return constant if is_fixed else self._time_as(type_name, clock - timedelta(seconds=1))
        if type_name in NUMBER_TYPES:
            return str(column.default_number or 0)
        if type_name == "bool":
            return str(column.default == "true")
        return constant or next(iter(column.labels), "{}")

    def _value(self, column: Column, clock: datetime) -> str | None:
        type_name = self._types.get(column.name)
        choose = self._random.choice
        if not column.not_null and self._chance(0.15):
            return None
        if column.labels or type_name == "bool":
            return choose(column.labels or ["True", "False"])
        if type_name in NUMBER_TYPES and (type_name == "int2" or self._chance(0.6)):
            return str(choose([0, 1, *self._numbers]) + choose((-1, 0, 0, 1)))
        if type_name in TEXT_TYPES and self._chance(0.7):
            return choose(["", *self._strings])
        per_second = 1 if type_name == "int4" else choose((1, 1000))
        return self._time_as(type_name, self._time(clock), per_second)

    def _time(self, clock: datetime) -> datetime:
        """Return a time near the clock, or near another time at which the condition's result may change."""
        choose = self._random.choice
        # An origin that is repeated is chosen more often.
        origins = [clock] * 4 + [clock.replace(day=1, hour=0), self._now] + self.named_times * 2
        origin = choose(origins)
        if origin in self.named_times and self._chance(0.2):
            return origin
        time = choose([origin, *self._shifted(origin)])
        time += timedelta(seconds=choose((-1, 1)) * choose((1, 1200, self._random.randrange(LARGEST_OFFSET_S))))
        # With the fraction, no time equals the clock, so `<` and `<=` agree.
        time += timedelta(milliseconds=250)
        # PostgreSQL counts an interval's days in local time. The hour that summer time adds is tolerated.
        has_same_offset = time.astimezone(self._zone).utcoffset() == origin.astimezone(self._zone).utcoffset()
        return time if has_same_offset else self._time(clock)

    def _shifted(self, origin: datetime) -> Iterator[datetime]:
        """Yield times at distances that the condition's numbers may stand for, in any unit."""
        choose = self._random.choice
        sign = choose((-1, -1, 1))
        if self._long_durations_s:
            yield origin + timedelta(seconds=sign * choose(self._long_durations_s))
        if self._month_counts and origin.day <= 28:
            year, month = divmod(origin.year * 12 + origin.month - 1 + sign * choose(self._month_counts), 12)
            yield origin.replace(year=year, month=month + 1)

    def _time_as(self, type_name: str | None, time: datetime, per_second: int = 1) -> str:
        """Return a time as the text of a value of this type. A JSON object has it under each string of the SQL."""
        if type_name in NUMBER_TYPES:
            return str(int(time.timestamp()) * per_second + 1) if per_second else "0"
        # A cast to a type without a zone ignores the offset, and so gives the local time.
        text = time.astimezone(self._zone).isoformat(" ")
        return json.dumps(dict.fromkeys(self._strings, text)) if type_name in JSON_TYPES else text

    def _chance(self, probability: float) -> bool:
        return self._random.random() < probability


def times_in(source: str) -> Iterator[datetime]:
    """Yield the times that SQL has as string constants, without their offsets."""
    for match in filter(None, map(_TIME.match, strings_in(source))):
        with suppress(ValueError):
            time = datetime.fromisoformat(match[0])
            # Python's calendar ends at the years 1 and 9999, which also stand for "never".
            if 1900 < time.year < 3000:
                yield time


def _zone_named(name: str) -> tzinfo:
    try:
        return ZoneInfo(name)
    except ValueError, KeyError, OSError:  # PostgreSQL knows further spellings.
        return UTC
