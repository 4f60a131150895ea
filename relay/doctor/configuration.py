"""Compares this host's configuration with the database and with the registrations of running relays."""

import shlex
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, suppress
from typing import Final

from relay.admin.apply_plan import difference
from relay.admin.drift import drift_problems
from relay.admin.ownership import describe_owners
from relay.admin.scope import Scope
from relay.adopt.bridge.checks.fixed_times import fixed_time_problem
from relay.adopt.bridge.install import gets_bridge_steps
from relay.adopt.cutover import faults, staying
from relay.adopt.inventory.backlog import current_source_tables
from relay.adopt.inventory.report import kind_warnings, read_kinds, read_unknown
from relay.adopt.libraries import table_checks
from relay.adopt.libraries.custom_table.trials.trial import Trial
from relay.adopt.libraries.custom_table.unsent_columns import dropped_headers_warning
from relay.adopt.libraries.custom_table.write_order import unordered_key_warning
from relay.adopt.libraries.table import Table
from relay.adopt.libraries.table_locks import begin_reading
from relay.adopt.polling.reporter import first_command
from relay.basics.statements import statement
from relay.config.adoptions import AdoptionSettings
from relay.config.schedule_checks import objections
from relay.config.settings import Settings
from relay.database.connection import Database
from relay.doctor.kinds import KINDS
from relay.errors import SETUP_COMMAND, ActionRequired, ConfigError, UsageError
from sinks.doctor import NOT_A_CLASS, NOT_CHECKED, Finding
from sinks.shared.names import NamingOptions, name_warnings

DRY_RUN: Final = "relay apply --dry-run"
CHECK: Final = "relay config check"
LATE_S: Final = 60.0
"""The seconds for which a row of a source table may be due, as in `relay status --check`."""
MAX_NAMED_TABLES: Final = 5
SAMPLE_JOBS: Final = 1000
"""The number of an adoption's waiting jobs whose kinds are checked."""


def invalid(settings: Settings) -> Iterator[Finding]:
    """Yield a finding for each sink or adoption whose configuration is invalid."""
    for name, problems in settings.broken.items():
        description = f"its broker was not checked: {'; '.join(problems)}"
        yield KINDS["configuration_invalid"].found(description, CHECK)._replace(sink=name)
    for name, problems in settings.broken_adoptions.items():
        yield KINDS["configuration_invalid"].found(f"[adopt.{name}]: {'; '.join(problems)}", CHECK)


def adopted_tables(database: Database, settings: Settings) -> Iterator[Finding]:
    """Yield a finding for each adoption that does not fit its table, and for each column or table that an adopted job
    library has in the database and that this release does not know."""
    for name, adoption in settings.adopt.items():
        for refusal in table_checks.refusals(database, adoption, reading_jobs=True):
            yield KINDS["adoption_unfit"].found(f"{adoption.title}: {refusal}", f"relay adopt inventory {name}")
        # A missing table or grant is reported by the relays that try to move its jobs.
        with suppress(ActionRequired):
            for warning in read_unknown(database, adoption):
                yield KINDS["adoption_unknown"].found(f"{adoption.title}: {warning}", f"relay adopt inventory {name}")
            if isinstance(adoption.adapter, Table):
                yield from _custom_table(database, settings, adoption, adoption.adapter)


def _custom_table(
    database: Database, settings: Settings, adoption: AdoptionSettings, table: Table
) -> Iterator[Finding]:
    """Yield the findings that only a custom table can have: about its indexes, conditions, ids, headers and order."""
    title = adoption.title
    plan_command = f"relay adopt plan {adoption.name}"
    for index in table.missing_polling_indexes():
        command = SETUP_COMMAND if gets_bridge_steps(database, adoption) else plan_command
        yield KINDS["adoption_unindexed"].found(f"{title}: its table lacks an index: {index}", command)
    if warning := _fixed_time_warning(database, table):
        yield KINDS["adoption_time_condition"].found(f"{title}: {warning}", f"relay adopt inventory {adoption.name}")
    if table.message_id_warning:
        yield KINDS["adoption_serial_ids"].found(f"{title}: {table.message_id_warning}")
    sinks = [sink for sink in settings.sinks.values() if adoption.sink in (None, sink.name)]
    for sink in sinks:
        if header_warning := dropped_headers_warning(table, sink):
            yield KINDS["adoption_drops_headers"].found(f"{title}: {header_warning}")
    own_sink = settings.sinks.get(adoption.sink or "")
    if own_sink and not own_sink.ordered:
        key_warning = unordered_key_warning(table.options, own_sink.name)
        if key_warning:
            yield KINDS["adoption_sink_unordered"].found(f"{title}: {key_warning}")
    if table.order_caveat and any(sink.ordered for sink in sinks):
        yield KINDS["adoption_unordered"].found(f"{title}: {table.order_caveat}", plan_command)


def _fixed_time_warning(database: Database, table: Table) -> str | None:
    if table.definition is None or not table.options.conditions:
        return None
    # The trial reads every column, which this role may not be allowed to.
    with suppress(ActionRequired), database.transaction() as conn:
        begin_reading(conn, table)
        return fixed_time_problem(Trial(conn, table.table, table.definition, table.session_zone), table.options)
    return None


def cutovers(database: Database, settings: Settings, scope: Scope) -> Iterator[Finding]:
    """Yield a finding for each cut-over that a migration of the application has broken, or that has stranded jobs."""
    for name, fault in faults.find_all(database, settings.adopt):
        if not scope.has_adoption(name):
            continue
        # `adopted_tables` reports keys that do not fit, unless the table is gone.
        if fault.code != "adoption_unfit" or not table_checks.refusals(
            database, settings.adopt[name], reading_jobs=False
        ):
            yield KINDS[fault.code].found(f'cut-over "{name}": {fault.text()}', fault.command)
    for name, adoption in settings.adopt.items():
        for fault in filter(None, [faults.lost_head_start(database, adoption), staying.fault(database, adoption)]):
            yield KINDS[fault.code].found(f'cut-over "{name}": {fault.text()}', fault.command)
    # Only the file of another service shows whether it needs its triggers.
    with_workers = [name for name, adoption in settings.adopt.items() if adoption.workers_remain]
    params = {
        "configured": [*(settings.sources.at("cutover") or ()), *scope.foreign_adoptions],
        "workers_remain": [*with_workers, *scope.foreign_adoptions],
    }
    for trigger, table, removal in database.query(statement("adopt/cutover/faults/unused_triggers"), params):
        yield KINDS["cutover_trigger_unused"].found(f"nothing uses the trigger {trigger} on {table}", removal)


def source_tables(
    database: Database, settings: Settings, scope: Scope, earlier_findings: Sequence[Finding]
) -> Iterator[Finding]:
    """Yield a finding for each table that is late or has stopped, unless an earlier finding has the cause."""
    bridges = [adoption.name for adoption in settings.adopt.values() if gets_bridge_steps(database, adoption)]
    for table in current_source_tables(database, settings, thorough=True, max_age=LATE_S):
        if not scope.has_adoption(table.adoption):
            continue
        fault = table.fault(LATE_S)
        if fault and not table.is_explained_by(finding.what for finding in earlier_findings):
            code = "source_table_stopped" if table.problem or table.abandoned else "source_table_late"
            yield KINDS[code].found(fault, "relay status")
        if table.excluded_rows:
            yield KINDS["source_table_excluded_rows"].found(f"{table.title} has {table.excluded_text}")
        elif table.excluded_rows is None and table.adoption in bridges and not table.problem:
            yield NOT_CHECKED.found(
                f"the excluded rows of {table.title}: counting them failed or took too long",
                "relay doctor --timeout 5m",
            )
        if table.notice:
            command = first_command(str(table.adoption), settings.adopt.get(str(table.adoption)))
            yield KINDS["cutover_not_started"].found(f"{table.title}: {table.notice}", command)


def unbridged_tables(database: Database, settings: Settings) -> Iterator[Finding]:
    """Yield a finding for each bridged table with copies in other schemas, as for tenants, that nothing reads."""
    bridges = [adoption for adoption in settings.adopt.values() if adoption.is_bridge]
    configured_tables = [".".join(adoption.adapter.table) for adoption in settings.adopt.values()]
    reported_tables: set[str] = set()
    for schema, table in sorted({adoption.adapter.table for adoption in bridges}):
        params = {"schema": schema, "table": table, "configured": configured_tables}
        rows = database.query(statement("admin/source_tables/unbridged_copies"), params)
        copies = [name for (name,) in rows if name not in reported_tables]
        reported_tables.update(copies)
        if not copies:
            continue
        names = ", ".join(copies[:MAX_NAMED_TABLES])
        if len(copies) > MAX_NAMED_TABLES:
            names += f" and {len(copies) - MAX_NAMED_TABLES:,} more"
        description = f"tables with the name and the columns of {schema}.{table} have no bridge: {names}"
        yield KINDS["table_not_bridged"].found(description, f"relay init --table {shlex.quote(copies[0])} --dry-run")


def names(database: Database, settings: Settings) -> Iterator[Finding]:
    """Yield a finding for each sink and adoption with kinds whose names the usual consumers cannot have."""
    for name, sink in settings.sinks.items():
        if isinstance(sink.options, NamingOptions) and sink.options.names_ruby_classes:
            rows = [
                *database.query(statement("doctor/common/first_in_line"), {"sink": name}),
                *database.query(statement("doctor/common/destinations"), {"sink": name}),
            ]
            for warning in name_warnings(sink.options, [*sink.options.names, *(kind for kind, *_ in rows if kind)]):
                yield NOT_A_CLASS.found(warning)._replace(sink=name)
            for adoption in (candidate for candidate in settings.adopt.values() if candidate.sink == name):
                with suppress(ActionRequired):
                    for warning in kind_warnings(adoption, sink, read_kinds(database, adoption, SAMPLE_JOBS)):
                        description = f"{adoption.title}: {warning}"
                        command = f"relay adopt inventory {adoption.name}"
                        yield NOT_A_CLASS.found(description, command)._replace(sink=name)


def applied(database: Database, read: Callable[[], Settings]) -> Iterator[Finding]:
    """Yield a finding if `relay apply` would change the database, or would reject the configuration, or if the
    configuration has no sinks to compare. Yield one for each fault of a schedule.

    Args:
        read: returns the configuration as `relay apply` reads it.
    """
    try:
        settings = read()
        if not settings.sinks:
            yield from _without_sinks(database)
            return
        changes = difference(database.query, settings)
    except UsageError as error:
        problems = error.problems if isinstance(error, ConfigError) else [str(error)]
        yield KINDS["configuration_invalid"].found(f"relay apply would refuse it: {'; '.join(problems)}", CHECK)
        return
    for name, key, text in objections(settings):
        yield KINDS["schedule_unfit"].found(f"schedules.{name}.{key}: {text}", CHECK)
    if changes.transfers:
        yield KINDS["two_configurations"].found(describe_owners(changes.transfers), "relay docs services")
        return
    sinks = {row.name for change in changes.sinks for row in change if row}
    routes = {f"{row.kind} → {row.sink}" for change in changes.routes for row in change if row}
    schedules = {row.name for change in changes.schedules for row in change if row}
    names_by_type = {"sink": sinks, "route": routes, "schedule": schedules}
    if names := [f"{noun} {name}" for noun, row_names in names_by_type.items() for name in sorted(row_names)]:
        yield KINDS["configuration_differs"].found(f"the file and the database differ in: {', '.join(names)}", DRY_RUN)


def drifting_relays(database: Database, scope: Scope) -> Iterator[Finding]:
    """Yield a finding for each configuration of running relays that is not in effect."""
    for problem in drift_problems(database, None, scope=scope):
        yield KINDS["configuration_differs"].found(problem, DRY_RUN)


def _without_sinks(database: Database) -> Iterator[Finding]:
    if database.query(statement("admin/apply/configured_sinks")):
        yield NOT_CHECKED.found("brokers and the configuration: it has no sinks here", "relay doctor --config FILE")
    else:
        yield KINDS["configuration_differs"].found("neither the database nor the configuration has sinks", "relay init")


def other_relays(database: Database, settings: Settings, scope: Scope) -> Iterator[Finding]:
    """Yield a finding for each sink that running relays deliver to another broker or destination than `settings` names,
    or that they have and `settings` lacks. Yields nothing if `settings` has no sinks at all."""
    if not settings.sinks and not settings.broken:
        return
    for name, destination, hosts in database.query(statement("doctor/common/serving")):
        if not scope.has_sink(name):
            continue
        if name in settings.sinks:
            with closing(settings.sinks[name].sink_class(settings.sinks[name].config)) as sink:
                fingerprint = sink.fingerprint()
            if destination not in (None, fingerprint):
                description = (
                    f'relays on {hosts} deliver sink "{name}" to {destination}; this configuration says {fingerprint}'
                )
                yield KINDS["two_configurations"].found(description, "relay status")
        elif name not in settings.broken:
            description = f'relays on {hosts} have a sink "{name}", which this configuration lacks'
            yield KINDS["two_configurations"].found(description, "relay audit")
