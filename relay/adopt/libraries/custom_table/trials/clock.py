"""Finds and replaces the parts of an SQL condition that read the clock."""

from typing import Final

from relay.adopt.libraries.sql_text import Reference, split_at, substitute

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


def _cast_of(reference: Reference) -> str | None:
    """Return the cast with which `now()` can replace a reference; None if the reference does not read the clock."""
    if reference.name in _FUNCTIONS and reference.is_call:
        return ""
    return None if reference.text.endswith('"') else _CASTS_OF_KEYWORDS.get(reference.name)
