"""Finds the comparisons whose result depends on the session's time zone."""

from collections.abc import Iterable
from typing import Final

from relay.adopt.libraries.custom_table.trials.clock import reads_clock
from relay.adopt.libraries.custom_table.trials.generated_rows import RowGenerator
from relay.adopt.libraries.custom_table.trials.trial import Probe, Session, Trial
from relay.adopt.libraries.sql_text import comparisons_in, is_one_expression, names_in, on_one_line, qualified_names
from relay.basics.statements import statement

DISTANT_ZONE: Final = "Etc/GMT-14"
"""The zone that is furthest from UTC. It has no summer time."""


def zone_dependent_comparison(trial: Trial, conditions: Iterable[str]) -> str | None:
    """Return the first comparison that depends on the zone. This reads no row, and runs no code of the application."""
    expressions = map(on_one_line, filter(is_one_expression, conditions))
    comparisons = (comparison for condition in expressions for comparison in comparisons_in(condition))
    return next((comparison for comparison in comparisons if _depends_on_zone(trial, comparison)), None)


def _depends_on_zone(trial: Trial, comparison: str) -> bool:
    if trial.names_application_object(comparison):
        return _compares_local_time(trial, comparison)
    if not (_has_zoned_time(trial, comparison) and trial.has_type(comparison, "boolean")):
        return False
    probes = [Probe(comparison, Session(zone)) for zone in ("UTC", DISTANT_ZONE)]
    rows = RowGenerator(trial, comparison, DISTANT_ZONE).varied_rows()
    return any(set(outcomes) == {True, False} for outcomes in trial.on_generated_rows(probes, rows, is_sampled=False))


def _has_zoned_time(trial: Trial, comparison: str) -> bool:
    """Return whether SQL can have a `timestamptz`, without which no result depends on the zone."""
    names = names_in(comparison)
    has_zoned_column = any(trial.types.get(name) == "timestamptz" for name in names)
    has_conversion = any("timestamp" in name or "zone" in name for name in names)
    return has_zoned_column or has_conversion or reads_clock(comparison)


def _compares_local_time(trial: Trial, comparison: str) -> bool:
    """Judge SQL that cannot be evaluated by the types of the columns that it names, in any of its tables."""
    names = names_in(comparison)
    if not names.isdisjoint(("zone", "timezone")):
        return False
    schemas, objects = zip(trial.table, *qualified_names(comparison), strict=True)
    params = {"schemas": list(schemas), "objects": list(objects), "names": list(names)}

    def holds(check: str) -> bool:
        return trial.conn.execute(statement(f"adopt/bridge_checks/{check}"), params).fetchone() == (True,)

    # A function of the application may read the clock.
    return holds("has_local_column") and (_has_zoned_time(trial, comparison) or holds("has_function"))
