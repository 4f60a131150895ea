"""Checks that a condition selects the same rows in the relay, which connects in UTC, as in the table's poller."""

import re
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from typing import Final

from relay.adopt.bridge.checks.clock import as_local_times, as_zoned_times, reads_clock
from relay.adopt.bridge.checks.generated_rows import RowGenerator
from relay.adopt.bridge.checks.trial import TIME_TYPES, Probe, Session, Trial
from relay.adopt.libraries.custom_table.options import TableOptions
from relay.adopt.libraries.sql_text import comparisons_in, names_in, on_one_line, strings_in
from relay.basics.statements import statement
from relay.errors import ActionRequired

DISTANT_ZONE: Final = "Etc/GMT-14"
"""The zone that is furthest from UTC. It has no summer time."""
CLOCK_SKEW: Final = timedelta(seconds=20)
"""A poller that looks ahead by less than this probably only allows for clocks that differ."""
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


def looks_ahead(trial: Trial, comparison: str) -> bool:
    """Return whether a row starts to meet a comparison some time before its own times are reached."""
    # The generated times are in UTC, so the offset of a stated zone would look like a lead.
    states_zone = not names_in(comparison).isdisjoint(("zone", "timezone"))
    if states_zone and "UTC" not in map(str.upper, strings_in(comparison)):
        return False
    time = datetime.now(UTC).replace(hour=12)
    for row in RowGenerator(trial, comparison).rows_at(time):
        earlier_rows = [row._replace(clock=time - lead) for lead in (timedelta(days=365), CLOCK_SKEW)]
        if trial.on_generated_rows([Probe(comparison)], earlier_rows) == [(False,), (True,)]:
            return True
    return False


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


def former_zone_warning(options: TableOptions, former_zone: str | None) -> str | None:
    """Describe SQL that still names the zone which a new `time_zone` replaces."""
    is_named = any(former_zone in strings_in(source.sql) for source in options.expressions)
    if former_zone == options.time_zone or not is_named:
        return None
    return (
        f"the bridge's SQL still uses the time zone {former_zone}. To change it there too, state the condition and "
        "the update again"
    )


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
