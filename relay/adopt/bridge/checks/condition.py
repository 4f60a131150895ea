"""Checks that a condition selects the same rows in the relay as in the table's poller."""

from datetime import UTC, datetime, timedelta
from typing import Final

from relay.adopt.libraries.custom_table.options import TableOptions
from relay.adopt.libraries.custom_table.trials.generated_rows import RowGenerator
from relay.adopt.libraries.custom_table.trials.trial import Probe, Session, Trial
from relay.adopt.libraries.sql_text import names_in, strings_in
from relay.basics.statements import statement
from relay.errors import ActionRequired

CLOCK_SKEW: Final = timedelta(seconds=20)
"""A poller that looks ahead by less than this probably only allows for clocks that differ."""
_SESSION_FUNCTIONS: Final = frozenset(
    {"current_user", "session_user", "current_role", "current_setting", "current_schema", "pg_backend_pid"}
)


def local_zones(trial: Trial) -> list[str]:
    """Return the time zones other than UTC that the database may give the poller's session."""
    params = {"schema": trial.table[0], "table": trial.table[1]}
    return [name for (name,) in trial.conn.execute(statement("adopt/bridge_checks/local_zones"), params)]


def check_meaning(trial: Trial, condition: str, relays_condition: str) -> None:
    """Raise `ActionRequired` unless `relays_condition` selects the rows that `condition` selects in a poller."""
    session = Session(interval_style=None)
    if differs(trial, Probe(condition, session), relays_condition):
        raise ActionRequired(
            "the condition would select other rows in the relay than in your poller. Give each part of an interval its "
            "own sign, and state the zone of each time with AT TIME ZONE"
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
        if trial.on_generated_rows([Probe(comparison, Session("UTC"))], earlier_rows) == [(False,), (True,)]:
            return True
    return False


def former_zone_warning(options: TableOptions, former_zone: str | None) -> str | None:
    """Describe SQL that still names the zone which a new `time_zone` replaces."""
    is_named = any(former_zone in strings_in(source.sql) for source in options.expressions)
    if former_zone == options.time_zone or not is_named:
        return None
    return (
        f"the bridge's SQL still uses the time zone {former_zone}. To change it there too, state the condition and "
        "the update again"
    )


def session_warning(options: TableOptions) -> str | None:
    """Describe a condition that reads values which every connection has for itself."""
    names = {name for condition in options.conditions for name in names_in(condition.sql)}
    if functions := sorted(names & _SESSION_FUNCTIONS):
        return f"{functions[0]} can have another value in the relay than in your poller. Replace it with its value"
    return None


def differs(trial: Trial, poller: Probe, relays_condition: str) -> bool:
    """Return whether the poller and the relay disagree about a generated row. Rows that cause an error do not count."""
    rows = RowGenerator(trial, poller.sql, poller.session.time_zone or trial.zone).varied_rows()
    outcomes = trial.on_generated_rows(
        [poller, Probe(relays_condition, Session(poller.session.time_zone)), poller], rows
    )
    # A result can also change because a subquery reads rows that the application is changing.
    is_stable = all(before == after for before, _, after in outcomes)
    return is_stable and any({theirs, ours} == {True, False} for theirs, ours, _ in outcomes)
