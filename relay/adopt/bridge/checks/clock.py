"""Rewrites the parts of an SQL condition that read the clock, or whose meaning depends on the session's time zone."""

from collections.abc import Collection
from typing import Final

from relay.adopt.libraries.sql_text import Reference, quoted, split_at, substitute

_FUNCTIONS: Final = ("now", "clock_timestamp", "statement_timestamp", "transaction_timestamp")
_CASTS_OF_KEYWORDS: Final = {
    "current_timestamp": "",
    "localtimestamp": "::timestamp",
    "current_date": "::date",
    "current_time": "::timetz",
    "localtime": "::time",
}
"""The keywords that read the clock, each with the cast that gives `now()` the same value."""


def with_clock(source: str, clock: str) -> str:
    """Return SQL that takes the current time from the expression `clock`."""

    def replace(reference: Reference) -> str | None:
        if reference.name == "age" and reference.is_call:
            argument = reference.text[reference.text.index("(") + 1 : -1]
            # With one argument, `age` counts from the last midnight.
            return f"age({clock}::date, {with_clock(argument, clock)})" if len(split_at(argument, ",")) == 1 else None
        return None if (cast := _cast_of(reference)) is None else clock + cast

    return substitute(source, replace)


def reads_clock(source: str) -> bool:
    return with_clock(source, "") != source


def as_local_times(source: str, zone: str, zoned_columns: Collection[str]) -> str:
    """Return SQL in which the current time and the `zoned_columns` are converted to the local time of `zone`."""

    def convert(reference: Reference) -> str | None:
        cast = _cast_of(reference)
        if cast:
            return in_zone("now()", zone) + cast.removeprefix("::timestamp").removesuffix("tz")
        is_zoned = cast == "" or (reference.name in zoned_columns and not reference.is_call)
        return in_zone(reference.text, zone) if is_zoned and not _has_zone(reference) else None

    return substitute(source, convert)


def as_zoned_times(source: str, zone: str, local_columns: Collection[str]) -> str:
    """Return SQL in which the `local_columns` are read as times in `zone`."""

    def convert(reference: Reference) -> str | None:
        is_local = reference.name in local_columns and not reference.is_call
        return in_zone(reference.text, zone) if is_local and not _has_zone(reference) else None

    return substitute(source, convert)


def _cast_of(reference: Reference) -> str | None:
    """Return the cast with which `now()` can replace a reference; None if the reference does not read the clock."""
    if reference.name in _FUNCTIONS and reference.is_call:
        return ""
    return None if reference.text.endswith('"') else _CASTS_OF_KEYWORDS.get(reference.name)


def _has_zone(reference: Reference) -> bool:
    return [token.lower() for token in reference.after] == ["at", "time", "zone"]


def in_zone(time: str, zone: str) -> str:
    """Return SQL that converts between a `timestamptz` and the local time of `zone`."""
    return f"({time} at time zone {quoted(zone)})"
