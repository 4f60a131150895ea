"""Collects the problems that `relay status --check` reports."""

from collections.abc import Mapping, Sequence
from dataclasses import replace

from relay.admin.drift import drift_problems
from relay.admin.scope import Scope, concerns_sinks
from relay.admin.status import Status, find_problems
from relay.adopt.cutover.faults import problem_lines
from relay.config.settings import BaseSettings
from relay.database.connection import Database
from relay.python_jobs.interface import lag_problems, shared_group_problems
from relay.telemetry.source_stats import SourceStats
from relay.telemetry.source_tables import SourceTable


def problems_of(
    database: Database,
    settings: BaseSettings,
    snapshot: Status,
    tables: Sequence[SourceTable],
    lags: Mapping[str, SourceStats],
    *,
    sinks: Sequence[str],
    max_age: float,
    max_dead: int,
) -> list[str]:
    """Return a line for each problem of the configuration's service.

    Args:
        sinks: the sinks that the user has named, to which `snapshot` and `tables` are narrowed. Naming another
            service's sink checks that sink.
    """
    scope = Scope.of(database, settings)
    if not all(map(scope.has_sink, sinks)):
        scope = Scope()
    own_snapshot = snapshot.within(scope)
    if sinks:
        own_snapshot = replace(own_snapshot, unrouted=0)
    own_lags = {name: stats for name, stats in lags.items() if scope.has_sink(name)}

    problems = [problem for problem in find_problems(database) if concerns_sinks(problem, sinks)]
    problems += problem_lines(database, settings, sinks, max_age)
    problems = [problem for problem in problems if scope.concerns(problem)]
    if any(sink.known for sink in snapshot.sinks):
        problems += drift_problems(database, settings, sinks, scope)
    own_tables = [table for table in tables if scope.has_adoption(table.adoption)]
    unexplained_tables = [table for table in own_tables if not table.is_explained_by(problems)]
    problems += filter(None, (table.fault(max_age) for table in unexplained_tables))
    measured_sinks = [name for name, stats in own_lags.items() if stats.lag is not None]
    problems += shared_group_problems(database, settings, measured_sinks)
    problems += lag_problems(own_snapshot, own_lags, max_age=max_age)
    return [*own_snapshot.problems(max_age=max_age, max_dead=max_dead), *problems]
