"""Finds the constants with which a log shows `now()`. In a bridge, such a time would never advance."""

from __future__ import annotations

import re
from datetime import UTC, datetime, timedelta
from typing import Final

from relay.adopt.bridge.checks.generated_rows import RowGenerator, times_in
from relay.adopt.bridge.checks.trial import TIME_TYPES, Probe, Trial
from relay.adopt.libraries.custom_table.options import TableOptions
from relay.adopt.libraries.sql_text import comparisons_in, names_in, on_one_line, strings_in, terms_of

LONG_AGO: Final = datetime(2002, 1, 1, tzinfo=UTC)
RECENT: Final = timedelta(days=30)
YEAR: Final = timedelta(days=365)
_UNIX_TIME: Final = re.compile(r"\b(\d{10})(?:\d{3})?\b")
"""Matches a number that may be a time in seconds or milliseconds. The group is the seconds."""
_YEAR_NUMBER: Final = re.compile(r"20\d\d")
_SPECIAL_TIMES: Final = frozenset({"now", "today", "tomorrow", "yesterday"})
"""The strings that PostgreSQL turns into a fixed time when it reads a statement."""


def has_logged_time(source: str) -> bool:
    """Return whether SQL has a time that is recent, or that is too exact for a person to have chosen it."""
    now = datetime.now(UTC)
    written_times = [time.replace(tzinfo=UTC) for time in times_in(source)]
    unix_times = [datetime.fromtimestamp(int(seconds), UTC) for seconds in _UNIX_TIME.findall(source)]
    is_recent = any(abs(time - now) < RECENT for time in (*written_times, *unix_times))
    is_exact = any(LONG_AGO < time < now and time.second not in (0, 59) for time in written_times)
    return is_recent or is_exact


def fixed_time_problem(trial: Trial, options: TableOptions) -> str | None:
    """Describe a comparison that earlier rows meet, but no later one."""
    time_columns = {name for name, type_name in trial.types.items() if type_name in TIME_TYPES}
    for condition in options.conditions:
        required_terms = terms_of(condition.sql)
        for comparison in comparisons_in(on_one_line(condition.sql)):
            has_special_time = not _SPECIAL_TIMES.isdisjoint(map(str.lower, strings_in(comparison)))
            # Any other constant may be a deliberate limit for old rows, or no time at all.
            is_required_limit = comparison in required_terms and not time_columns.isdisjoint(names_in(comparison))
            has_year = any(map(_YEAR_NUMBER.search, strings_in(comparison)))
            is_suspect = has_logged_time(comparison) or (is_required_limit and has_year)
            if (is_suspect or has_special_time) and _excludes_later_rows(trial, comparison):
                return f"no later row will meet {comparison}, which has a fixed time. For the current time, write now()"
    return None


def _excludes_later_rows(trial: Trial, comparison: str) -> bool:
    generator = RowGenerator(trial, comparison)
    now = datetime.now(UTC)

    def is_always(result: bool, start: datetime, count: int) -> list[bool]:
        """Return for each reading of the number columns whether rows from `count` days all have this result."""
        days = [generator.rows_at(start + step * timedelta(hours=25, seconds=7)) for step in range(count)]
        rows = [row for day in days for row in day]
        outcomes = [outcome for (outcome,) in trial.on_generated_rows([Probe(comparison)], rows)]
        readings = len(days[0])
        return [set(outcomes[reading::readings]) == {result} for reading in range(readings)]

    # Many rows are tried, so that a condition on a hash or a remainder does not look like one on a time.
    later = is_always(False, now + YEAR, 40)
    if not any(later):
        return False
    # A range has no early rows, but its own limits meet it. An old limit may be the mark of an unsent row instead.
    limits = [time for time in generator.named_times if time > now - YEAR]
    earlier = [is_always(True, LONG_AGO, 40), *(is_always(True, time, 1) for time in limits)]
    return any(
        is_met and is_never_met for results in earlier for is_met, is_never_met in zip(results, later, strict=True)
    )
