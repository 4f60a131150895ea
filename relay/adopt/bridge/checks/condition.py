"""Checks that a condition selects the same rows in the relay, which connects in UTC, as in the table's poller."""

from __future__ import annotations

import re
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from typing import Final

from relay.adopt.bridge.checks.clock import as_local_times, as_zoned_times, reads_clock
from relay.adopt.bridge.checks.generated_rows import RowGenerator
from relay.adopt.bridge.checks.trial import TIME_TYPES, Probe, Session, Trial
from relay.adopt.libraries.custom_table.options import TableOptions
from relay.adopt.libraries.sql_text import comparisons_in, names_in, on_one_line
from relay.basics.statements import statement
from relay.errors import ActionRequired

DISTANT_ZONE: Final = "Etc/GMT-14"
"""The zone that is furthest from UTC. It has no summer time."""
LONG_AGO: Final = datetime(2002, 1, 1, tzinfo=UTC)
_TIME_CONSTANT: Final = re.compile(r"(?i)'[^']*20\d\d|\d{10}|'(now|today|tomorrow|yesterday)'")
"""Matches a constant that may be a time. Without one, a limit comes from a function or a table, and can advance."""
_OFFSET: Final = re.compile(r"(?i)(?:utc|gmt)?[+-](?=.*[1-9])[\d:]+")
_SESSION_FUNCTIONS: Final = frozenset(
    {"current_user", "session_user", "current_role", "current_setting", "current_schema", "pg_backend_pid"}
)


def local_zones(trial: Trial) -> list[str]:
    """Return the time zones other than UTC that the database may give the poller's session."""
    params = {"schema": trial.table[0], "table": trial.table[1]}
    return [name for (name,) in trial.conn.execute(statement("adopt/bridge_checks/local_zones"), params)]


def zone_dependent_comparisons(trial: Trial, condition: str) -> list[str]:
    """Return the comparisons in a condition whose result depends on the session's time zone."""
    time_columns = {name for name, type_name in trial.types.items() if type_name in TIME_TYPES}

    def may_involve_time(comparison: str) -> bool:
        has_call_or_cast = "(" in comparison or "::" in comparison
        return has_call_or_cast or reads_clock(comparison) or not time_columns.isdisjoint(names_in(comparison))

    candidates = filter(may_involve_time, dict.fromkeys(comparisons_in(condition)))
    return [candidate for candidate in candidates if differs(trial, Probe(candidate, Session(DISTANT_ZONE)), candidate)]


def with_explicit_zone(trial: Trial, comparison: str, zone: str) -> str:
    """Return SQL that means in any session what `comparison` means in `zone`. Raises `ActionRequired` on failure."""
    zoned_columns, local_columns = (
        [name for name, type_name in trial.types.items() if type_name == wanted_type]
        for wanted_type in ("timestamptz", "timestamp")
    )
    for candidate in (as_local_times(comparison, zone, zoned_columns), as_zoned_times(comparison, zone, local_columns)):
        is_explicit = trial.has_type(candidate, "boolean") and not zone_dependent_comparisons(trial, candidate)
        if is_explicit and not differs(trial, Probe(comparison, Session(zone)), candidate):
            return candidate
    raise ActionRequired(
        f"the relay connects in UTC, and cannot keep the meaning that {comparison} has in the time zone {zone}. "
        "State the zone in the SQL, with AT TIME ZONE"
    )


def check_meaning(trial: Trial, condition: str, zone: str, relays_condition: str) -> None:
    """Raise `ActionRequired` unless `relays_condition` selects the rows that `condition` selects in a poller."""
    session = Session(zone, interval_style=None)
    if differs(trial, Probe(condition, session), relays_condition):
        raise ActionRequired(
            f"the condition would select other rows in the relay, which connects in UTC, than in the time zone {zone}. "
            "State the zone of each time in the SQL, with AT TIME ZONE"
        )
    params = {"schema": trial.table[0], "table": trial.table[1], "names": list(names_in(condition))}
    for (schema,) in trial.conn.execute(statement("adopt/bridge_checks/operator_schemas"), params).fetchall():
        poller = Probe(condition, session._replace(search_path=f"pg_catalog,{schema},pg_temp"))
        if differs(trial, poller, relays_condition):
            raise ActionRequired(
                f"the condition would select other rows in the relay, whose search_path lacks the schema {schema}. "
                f"Name the schema of a type's own operators, as in: status operator({schema}.=) 'new'"
            )


def fixed_time_problem(trial: Trial, options: TableOptions) -> str | None:
    """Describe a comparison that earlier rows meet, but no later one. A log shows `now()` as such a constant."""
    for comparison in _comparisons_of(options):
        is_fixed = _TIME_CONSTANT.search(comparison) and not reads_clock(comparison)
        if is_fixed and _excludes_later_rows(trial, comparison):
            return f"no later row will meet {comparison}, which has a fixed time. For the current time, write now()"
    return None


def zone_warning(trial: Trial, options: TableOptions) -> str | None:
    """Describe a comparison that the relay evaluates in UTC, although it was probably written for another zone."""
    zones = [options.time_zone] if options.time_zone else local_zones(trial)
    if not zones or zones[0].upper() in ("UTC", "ETC/UTC"):
        return None
    for comparison in _comparisons_of(options):
        # Generated rows cannot show what a subquery does with the times in another table.
        is_untested = (
            "select" in names_in(comparison) and reads_clock(comparison) and "zone" not in names_in(comparison)
        )
        if is_untested or zone_dependent_comparisons(trial, comparison):
            return (
                f"the relay evaluates {comparison} in UTC, and not in {zones[0]}. If it compares local times, rows "
                "are sent hours early or late: state their zone with AT TIME ZONE"
            )
    return None


def offset_warning(options: TableOptions) -> str | None:
    """Describe a zone that is given as an offset, whose sign PostgreSQL reads in the opposite way to ISO 8601."""
    if not _OFFSET.fullmatch(options.time_zone or ""):
        return None
    direction = "west" if "+" in str(options.time_zone) else "east"
    return (
        f"PostgreSQL takes the time zone {options.time_zone} to be {direction} of UTC. Give a name instead, as in: "
        "--set time_zone=Europe/Oslo"
    )


def session_warning(options: TableOptions) -> str | None:
    """Describe a condition that reads values which every connection has for itself."""
    names = {name for condition in options.conditions for name in names_in(condition.sql)}
    if functions := sorted(names & _SESSION_FUNCTIONS):
        return f"{functions[0]} can have another value in the relay than in your poller. Replace it with its value"
    return None


def _comparisons_of(options: TableOptions) -> Iterator[str]:
    for condition in options.conditions:
        yield from comparisons_in(on_one_line(condition.sql))


def differs(trial: Trial, poller: Probe, relays_condition: str) -> bool:
    """Return whether the poller and the relay disagree about a generated row. Rows that cause an error do not count."""
    rows = RowGenerator(trial, poller.sql, poller.session.time_zone).varied_rows()
    outcomes = trial.on_generated_rows([poller, Probe(relays_condition), poller], rows)
    # A result can also change because a subquery reads rows that the application is changing.
    is_stable = all(before == after for before, _, after in outcomes)
    return is_stable and any({theirs, ours} == {True, False} for theirs, ours, _ in outcomes)


def _excludes_later_rows(trial: Trial, comparison: str) -> bool:
    generator = RowGenerator(trial, comparison)
    now = datetime.now(UTC)

    def is_always(result: bool, start: datetime, count: int) -> list[bool]:
        """Return for each unit of time whether rows from `count` different days all have this result."""
        rows = [
            row for step in range(count) for row in generator.rows_at(start + step * timedelta(hours=25, seconds=7))
        ]
        outcomes = [outcome for (outcome,) in trial.on_generated_rows([Probe(comparison)], rows)]
        return [set(outcomes[unit::2]) == {result} for unit in range(2)]

    # Many rows are tried, so that a condition on a hash or a remainder does not look like one on a time.
    later = is_always(False, now + timedelta(days=365), 40)
    if not any(later):
        return False
    # A range has no early rows, but its own limits meet it. An old limit may be the mark of an unsent row instead.
    limits = [time for time in generator.named_times if time > now - timedelta(days=365)]
    earlier = [is_always(True, LONG_AGO, 40), *(is_always(True, time, 1) for time in limits)]
    return any(
        is_met and is_never_met for results in earlier for is_met, is_never_met in zip(results, later, strict=True)
    )
