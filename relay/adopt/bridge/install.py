"""Prepares a database for a configuration: the schema, the sinks, and the tables of bridges and migrations.

The setup only adds objects, is idempotent, and may run in several processes at once.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import NamedTuple

import psycopg
from psycopg.sql import SQL, Identifier

from relay.admin import apply
from relay.admin.apply_plan import difference
from relay.admin.consent import describe_overlap
from relay.admin.ownership import SEE_SERVICES, NameTaken, OwnedName
from relay.adopt.bridge.index_build import LOCK_WAIT_S, IndexBuild
from relay.adopt.cutover import faults, head_start
from relay.adopt.cutover.stages import has_active_cutover, keeps_head_start, runs_as_bridge
from relay.adopt.cutover.steps import read_state
from relay.adopt.libraries import table_checks
from relay.adopt.libraries.table import Table
from relay.basics.statements import statement
from relay.config.adoptions import AdoptionSettings
from relay.config.settings import Settings
from relay.database import schema
from relay.database.concurrent import only_builder
from relay.database.connection import Database
from relay.database.failures import is_lock_timeout
from relay.database.locks import LOCK_TIME_LIMIT_S, NoticeCallback, retry_for_locks
from relay.errors import ActionRequired, RelayError, SchemaMismatch


class Step(NamedTuple):
    """One statement of the setup."""

    sql: str
    is_required: bool
    """False if the bridge also works without this step, although more slowly."""
    is_automatic: bool
    """False if this role may not run the statement, or if the statement would block the application."""
    is_grant: bool = False
    is_concurrent: bool = False

    @property
    def is_policy(self) -> bool:
        return self.sql.split()[1] == "policy"


class OwnerNeeded(ActionRequired):
    """This role lacks the privileges for a required part of the setup."""

    def __init__(self, steps: Sequence[Step]) -> None:
        super().__init__("this role may not finish the setup: run the printed SQL as the owner, and then try again")
        self.steps = steps


def gets_bridge_steps(database: Database, adoption: AdoptionSettings) -> bool:
    """Return whether the setup gives the adoption's table an index and the wake trigger. A library has its own."""
    return isinstance(adoption.adapter, Table) and runs_as_bridge(database, adoption)


def owner_script(steps: Sequence[Step]) -> str:
    """Return the steps as input for psql."""
    set_timeout = statement("adopt/cutover/head_start/wait_briefly").strip() + ";"
    reset_timeout = statement("adopt/cutover/head_start/reset_wait").strip() + ";"
    locking_statements = [step.sql for step in steps if not step.is_concurrent]
    lines = [set_timeout, *locking_statements, reset_timeout] if locking_statements else []
    lines += [step.sql for step in steps if step.is_concurrent]
    return "\n".join(lines)


def needs_migration(database: Database) -> bool:
    """Return whether the relay's schema is missing or outdated; False if this role lacks the privileges to check."""
    try:
        schema.check_version(database)
    except SchemaMismatch:
        return True
    except ActionRequired as error:
        if not _is_denied(error):
            raise
    return False


def table_steps(database: Database, table: tuple[str, str], changed_columns: Sequence[str] = ()) -> list[Step]:
    """Return the missing grants and the wake trigger. Without `changed_columns`, sent rows are deleted."""
    parameters = {"schema": table[0], "table": table[1], "deletes": not changed_columns, "changed": [*changed_columns]}
    return [Step(*row) for row in database.query(statement("adopt/bridge/steps"), parameters)]


def pending_steps(database: Database, adoption: AdoptionSettings) -> list[Step]:
    """Return a table's remaining setup steps. Raises `ActionRequired` if the adoption does not fit the table."""
    with database.transaction() as conn:
        conn.execute(statement("adopt/inventory/report/begin"))
        if problems := table_checks.problems(conn, adoption.adapter, may_be_hidden=True):
            raise ActionRequired(f"{adoption.title}: {'; '.join(problems)}")
    if not gets_bridge_steps(database, adoption):
        return _migration_grants(database, adoption)
    table = Table.of(adoption.adapter)
    steps = table_steps(database, table.table, list(table.options.changes))
    for index in table.needed_indexes():
        parameters = {"schema": table.table[0], "table": table.table[1], "index": index.name}
        ((is_owner, is_valid, is_building),) = database.query(statement("adopt/bridge/index"), parameters)
        if is_valid or (is_valid is False and is_building):
            continue
        drop = (
            statement("adopt/bridge/drop_index")
            .strip()
            .format(index=Identifier(table.table[0], index.name).as_string())
        )
        # An interrupted build leaves an invalid index behind.
        statements = [index.named_sql] if is_valid is None else [f"{drop};", index.named_sql]
        is_automatic = is_owner and not is_building and not table.is_partitioned
        steps += [Step(sql, False, is_automatic, is_concurrent=True) for sql in statements]
    return steps


def _migration_grants(database: Database, adoption: AdoptionSettings) -> list[Step]:
    """Return the missing grants that let relays move and return jobs, and that give new jobs their head start."""
    adapter = adoption.adapter
    parameters = {"schema": adapter.table[0], "table": adapter.table[1]}
    (roles,) = database.query(statement("adopt/bridge/roles"), parameters)
    is_owner, has_worker_role, worker_reads, has_column_grants = roles
    # In both cases, the owner has chosen the grants, and those for a rollback are not needed.
    if worker_reads and adoption.cutover is None:
        return []
    if has_column_grants and not has_active_cutover(database, adoption):
        return []
    with database.transaction() as conn:
        is_lacking = dict(table_checks.grants(conn, adapter))
        worker_lacks = dict(table_checks.grants(conn, adapter, "relay_worker")) if has_worker_role else {}
        gaps = head_start.missing_grants(conn, adoption) if head_start.is_possible(adoption) else []
    steps = []
    for sql, is_missing in is_lacking.items():
        if is_missing or (is_owner and worker_lacks.get(sql)):
            # Without a cut-over, a role that lacks only the privileges for a rollback still works.
            is_required = is_missing and adoption.cutover is not None
            steps.append(Step(sql, is_required, is_owner, is_grant=True))
    steps += [Step(sql, False, is_owner, is_grant=True) for gap in gaps for sql in gap.grants]
    return steps


@dataclass
class Setup:
    """The setup of one database. A table that is missing or does not fit stops no other."""

    database: Database
    settings: Settings
    adoptions: Sequence[AdoptionSettings]
    on_notice: NoticeCallback
    policy_adoptions: Sequence[str] = ()
    """The adoptions for which the setup may exempt relays from row security, which can make them send more rows."""
    problems: dict[str, str] = field(default_factory=dict)
    """The reason why a table could not be prepared, by its adoption's name."""

    def install_schema(self) -> None:
        """Create or upgrade the relay's schema. Raises `OwnerNeeded` if this role may not."""
        database = self.database
        try:
            if needs_migration(database):
                # If several relays start together, only the first migrates. A second migration would renew the grants
                # while the first relay is already running.
                with only_builder(database.connection(), database.query_on_new_connection, self.on_notice):
                    if needs_migration(database):
                        schema.migrate(database, on_notice=self.on_notice)
        except ActionRequired as error:
            if _is_denied(error):
                raise OwnerNeeded(self.remaining_steps()) from error
            raise

    def grant(self) -> None:
        for adoption in self.adoptions:
            self._run(adoption, [step for step in self._steps_of(adoption) if step.is_grant], is_patient=False)

    def add_sinks(self) -> None:
        sinks = {adoption.sink for adoption in self.adoptions if adoption.sink}
        apply.add_missing(self.database, self.settings, sinks, self.on_notice)
        changes = difference(self.database.query, self.settings)
        if changes.transfers:
            self.on_notice(f"Warning: {NameTaken(changes.transfers)}")
            # The later steps would follow the other service's cut-over, which is stored by the adoption's name.
            self.adoptions = [
                adoption for adoption in self.adoptions if OwnedName("adoption", adoption.name) not in changes.transfers
            ]
        elif changes.overlaps:
            self.on_notice(
                f"Warning: the routes were not added, because {describe_overlap(changes.overlaps[0])}. To see what "
                "else differs, run: relay apply --dry-run"
            )
        elif changes:
            self.on_notice(
                "Warning: the database has other sinks, routes or schedules than this configuration, and they were "
                "left as they are. To compare them, run: relay apply --dry-run. If they belong to another service, "
                f"{SEE_SERVICES}"
            )

    def finish(self, new_database: Callable[[], Database], *, is_patient: bool) -> None:
        """Take the steps that delivery does not wait for: triggers and indexes.

        Args:
            is_patient: an index waits for older transactions, however long they last.
        """
        for adoption in filter(self._needs_head_start, self.adoptions):
            head_start.turn_on(self.database, adoption, self.on_notice)
            # `relay cutover set` does this for a running cut-over.
            if keeps_head_start(self.database, adoption):
                faults.recompile_trigger(self.database, adoption)
                faults.note_table(self.database, adoption)
        for adoption in self.adoptions:
            steps = [step for step in self._steps_of(adoption) if step.is_automatic and not step.is_grant]
            self._run(adoption, [step for step in steps if not step.is_concurrent], is_patient=is_patient)
            if any(step.is_concurrent for step in steps):
                pending = partial(self._index_statements, adoption)
                table = adoption.adapter.table
                IndexBuild(self.database, new_database, table, pending, self.on_notice, is_patient).run()

    def _index_statements(self, adoption: AdoptionSettings) -> list[str]:
        return [step.sql for step in self._steps_of(adoption) if step.is_concurrent and step.is_automatic]

    def _needs_head_start(self, adoption: AdoptionSettings) -> bool:
        if adoption.name in self.problems:
            return False
        if keeps_head_start(self.database, adoption):
            return adoption.head_start > 0
        if not has_active_cutover(self.database, adoption):
            return False
        state = read_state(self.database, adoption.name)
        # A rollback removes the trigger, and a deployment must not bring it back.
        return state is None or state.share > 0

    def remaining_steps(self) -> list[Step]:
        return list(dict.fromkeys(step for adoption in self.adoptions for step in self._steps_of(adoption)))

    def _steps_of(self, adoption: AdoptionSettings) -> list[Step]:
        self.problems.pop(adoption.name, None)
        try:
            steps = pending_steps(self.database, adoption)
        except RelayError as error:
            if not (isinstance(error, ActionRequired) or is_lock_timeout(error)):
                raise
            self.problems[adoption.name] = f"{'.'.join(adoption.adapter.table)}: {error}"
            return []
        if adoption.name in self.policy_adoptions:
            return steps
        return [step._replace(is_automatic=False) if step.is_policy else step for step in steps]

    def _run(self, adoption: AdoptionSettings, steps: Sequence[Step], *, is_patient: bool) -> None:
        table = adoption.adapter.table
        time_limit_s = LOCK_TIME_LIMIT_S if is_patient else LOCK_WAIT_S
        for step in (step for step in steps if step.is_automatic):
            try:
                work = partial(_execute, self.database, table, step)
                retry_for_locks(work, self.database, self.on_notice, time_limit_s, schema=table[0])
                self.on_notice(f"done: {step.sql}")
            except RelayError as error:
                # The step stays pending, so the caller reports it.
                self.on_notice(f"Warning: {error}")


def _execute(database: Database, table: tuple[str, str], step: Step) -> None:
    if not step.is_grant:
        # This lock is released first, because a migration would lose a deadlock to a wait for a stronger one.
        with database.transaction() as conn:
            lock = SQL(statement("adopt/bridge/interrupt_autovacuum")).format(table=Identifier(*table))
            conn.execute(lock, prepare=False)
    with database.transaction() as conn:
        if step.is_grant:  # Concurrent grants on one table fail.
            conn.execute(statement("database/migrate/lock_migrations"))
        conn.execute(statement("admin/apply/begin"))
        conn.execute(step.sql.encode(conn.info.encoding), prepare=False)


def _is_denied(error: RelayError) -> bool:
    return isinstance(error.__cause__, psycopg.errors.InsufficientPrivilege)
