"""Finds the constants with which a log shows `now()`. In a bridge, such a time would never advance."""

import re
from datetime import UTC, datetime, timedelta
from typing import Final

from relay.adopt.libraries.custom_table.options import TableOptions
from relay.adopt.libraries.custom_table.trials.generated_rows import RowGenerator, times_in
from relay.adopt.libraries.custom_table.trials.trial import TIME_TYPES, Probe, Trial
from relay.adopt.libraries.sql_text import comparisons_in, names_in, strings_in, terms_of

LONG_AGO: Final = datetime(2002, 1, 1, tzinfo=UTC)
RECENT: Final = timedelta(days=30)
RECENT_DATE: Final = timedelta(days=2)
"""The greatest age of a logged date. People also choose dates, so only the current one, in any zone, counts."""
YEAR: Final = timedelta(days=365)
ROUND_NUMBER: Final = 1_000_000
"""A multiple of this is a limit that a person has chosen, even if it would be a recent Unix time."""
_UNIX_TIME: Final = re.compile(r"\b(\d{10})(?:\d{3})?\b")
"""Matches a number that may be a time in seconds or milliseconds. The group is the seconds."""
_YEAR_NUMBER: Final = re.compile(r"20\d\d")
_SPECIAL_TIMES: Final = frozenset({"now", "today", "tomorrow", "yesterday"})
"""The strings that PostgreSQL turns into a fixed time when it reads a statement."""


def has_logged_time(source: str) -> bool:
    """Return whether SQL has a time that is recent, or that is too exact for a person to have chosen it."""
    now = datetime.now(UTC)
    written_times = [time.replace(tzinfo=UTC) for time in times_in(source)]
    exact_numbers = [number for number in map(int, _UNIX_TIME.findall(source)) if number % ROUND_NUMBER]
    unix_times = [datetime.fromtimestamp(seconds, UTC) for seconds in exact_numbers]
    has_unix_time = any(now - YEAR < time < now + RECENT for time in unix_times)
    return has_unix_time or any(_looks_logged(time, now) for time in written_times)


def _looks_logged(time: datetime, now: datetime) -> bool:
    if time.time() == datetime.min.time():
        return abs(time - now) < RECENT_DATE
    is_round = time.second == 59 or (time.second, time.microsecond) == (0, 0)
    is_exact = LONG_AGO < time < now and not is_round
    return is_exact or abs(time - now) < RECENT


def logged_time_warning(condition: str) -> str | None:
    """Describe a comparison whose time may be from a log, although later rows can meet it."""
    comparison = next(filter(has_logged_time, comparisons_in(condition)), None)
    if comparison is None:
        return None
    return f"the limit in {comparison} never advances. If it stands for the current time, write now()"


def fixed_time_problem(trial: Trial, options: TableOptions) -> str | None:
    """Describe a comparison that earlier rows meet, but no later one."""
    terms = [term for condition in options.conditions for term in terms_of(condition.sql)]
    for term in terms:
        for comparison in comparisons_in(term):
            if _is_suspect(trial, comparison, term) and _excludes_later_rows(trial, comparison):
                return f"no later row will meet {comparison}, which has a fixed time. For the current time, write now()"
    return None


def _is_suspect(trial: Trial, comparison: str, term: str) -> bool:
    """Return whether a constant may stand for the current time. `term` contains the comparison and its alternatives."""
    strings = strings_in(comparison)
    if has_logged_time(comparison) or not _SPECIAL_TIMES.isdisjoint(map(str.lower, strings)):
        return True
    names = names_in(comparison)
    # If later rows can qualify by another column, the constant may be a deliberate limit for old rows.
    if (names_in(term) - names) & trial.definition.columns.keys():
        return False
    has_time_column = any(trial.types.get(name) in TIME_TYPES for name in names)
    has_year = any(map(_YEAR_NUMBER.search, strings))
    return has_time_column and has_year and _excludes_later_rows(trial, term)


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
