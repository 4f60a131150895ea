"""Drafts the keys of `[adopt.NAME]` for a table of your own, from its definition and some of its values.

`Draft` holds the keys and the columns that are still unexplained. `waiting_rows` guesses which rows wait, and
`contents` what a job consists of.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from re import Pattern
from typing import Any, Final

from relay.adopt.own_table.catalog import Column, Definition
from relay.adopt.own_table.checks import NUMBERS, TIMES
from relay.adopt.own_table.fragments import LOCAL
from relay.adopt.own_table.sample import Sample
from relay.adopt.own_table.vocabulary import plain

TEXTS: Final = ("text", "character varying", "character")
JSONS: Final = ("json", "jsonb")
MOMENTS: Final = (*TIMES, *NUMBERS, "numeric", "double precision")
"""The types of a column with a time, which may be a number since 1970."""
UNITS: Final = ((1e14, "microseconds", " / 1000000.0"), (1e11, "milliseconds", " / 1000.0"), (0.0, "seconds", ""))
"""The units of a time since 1970: the number that today's times exceed, the name, and the division into seconds."""


class Draft:
    """The keys that have been drafted for one table so far."""

    def __init__(self, table: str, definition: Definition, sample: Sample) -> None:
        self.table = table
        self.definition = definition
        self.sample = sample
        self.keys: dict[str, Any] = {}
        self.guesses: dict[str, str] = {}
        """For each key that the table's definition does not prove, what the guess rests on, or what to check."""
        self.notes: list[str] = []
        """Sentences on what the draft could not find out."""
        self.free = dict(definition.columns)
        """The columns that no key uses yet."""

    def set(self, key: str, value: Any, guess: str | None = "by its name") -> None:
        self.keys[key] = value
        if guess:
            self.guesses[key] = guess

    def matching(self, names: Sequence[str] | Pattern[str], types: Collection[str] = ()) -> list[Column]:
        """Return the free columns with one of these names, the likeliest first. An enum counts as text."""
        free = [one for one in self.free.values() if not types or ("text" if one.labels else one.type) in types]
        if isinstance(names, Pattern):
            return sorted((one for one in free if names.search(plain(one.name))), key=lambda one: len(one.name))
        return [one for name in names for one in free if plain(one.name) == name]

    def take(self, names: Sequence[str] | Pattern[str], types: Collection[str] = ()) -> Column | None:
        """Return the first of the `matching` columns, which is then no longer free."""
        return next(self.taken(self.matching(names, types)), None)

    def take_all(self, test: Callable[[Column], object]) -> list[Column]:
        return list(self.taken([one for one in self.free.values() if test(one)]))

    def taken(self, columns: Iterable[Column]) -> Iterator[Column]:
        return (self.free.pop(one.name, one) for one in columns)

    def set_column(self, key: str, names: Sequence[str], types: Collection[str] = ()) -> Column | None:
        """Set a key to the likeliest column with one of these names, and return that column."""
        if column := self.take(names, types):
            self.set(key, column.name)
        return column

    @property
    def id_columns(self) -> list[str]:
        given = self.keys["id"]
        return [given] if isinstance(given, str) else list(given)

    def set_time(self, key: str, column: Column) -> None:
        """Set a key to a column with a time, converted if that is a number."""
        if column.type in TIMES:
            self.set(key, column.name)
            self.need_time_zone(column)
            return
        largest = self.sample.largest(column)
        if not largest and (plain(column.name).endswith(("ms", "millis")) or "1000" in (column.default or "")):
            largest = 1e12
        _, unit, division = next(one for one in UNITS if largest >= one[0])
        self.set(key, sql(f"to_timestamp({column.quoted}{division})"), f"{unit} since 1970")

    def need_time_zone(self, column: Column) -> None:
        """Set the key `time_zone` if a column's times have none."""
        if column.type != LOCAL or "time_zone" in self.keys:
            return
        defaults = [
            one.default.lower() for one in self.definition.columns.values() if one.type == LOCAL and one.default
        ]
        # A default that is the local time says little if an ORM made it: Prisma's client writes UTC itself.
        is_local = any("now()" in one and "utc" not in one for one in defaults)
        zone = self.sample.time_zone if is_local else "UTC"
        self.set("time_zone", zone, f"{column.name} has no zone; with a wrong one, jobs move hours early or late")


def sql(text: str) -> dict[str, str]:
    """Return an expression as the configuration has it."""
    return {"sql": text}


def quoted(text: str) -> str:
    """Return a string constant of SQL."""
    return "'" + text.replace("'", "''") + "'"
