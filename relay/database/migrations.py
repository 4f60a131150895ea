"""The migration files, the versions that a database has, and the SQL that applies the missing ones.

A file's statements run in one transaction with those of the other missing files. The exceptions are those that read a
whole table (`ConcurrentStep`): `relay/database/concurrent.py` runs them afterwards.

This module imports no third-party library, because applications that only write messages use it too.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import cache, cached_property
from pathlib import Path
from typing import Any, Final, LiteralString

from relay.basics.statements import folder, read_sql, statement
from relay.errors import ActionRequired, SchemaMismatch

TO_ASCII = str.maketrans("─│├└┘▶▲→", "-|++'>^>")

LAST_LISTED: Final = 20
"""The last version that is a row of `relay.migrations`. Later ones keep earlier releases working, and are recorded in
the function `relay.schema_version()`."""

BEFORE: Final = {8: "database/migrate/before_0008", 16: "database/migrate/before_0016"}
"""The statement to run before a migration during an upgrade, by version. These statements preserve what users of the
existing schema would otherwise lose.
"""
AFTER: Final = {3: "database/migrate/after_0003", 8: "database/migrate/after_0008"}
"""By version, the statement that an upgrade runs after that migration, for the same purpose as `BEFORE`."""
LAST_LOCKING: Final = 48
"""The last version that changes `relay.claims`, `relay.stuck_keys`, `relay.dead` or `relay.sinks` under a lock that
blocks relays. An upgrade that includes this version locks all four tables first. Later upgrades leave them readable.
"""
ONLY_FUNCTIONS: Final = frozenset({47})
"""The versions that change only functions and comments. Upgrading through these alone blocks no writer or relay."""
LAST_SCANNING: Final = 24
"""The last version that reads the whole outbox inside the migration's transaction, while writers wait."""
BLOCKING_WARNING: Final = (
    "This upgrade runs in one transaction, so writers wait while it reads the whole outbox. "
    "With a large backlog, use `relay migrate`: see `relay docs upgrading`."
)
FIRST_PARTS: Final = ("end_autovacuum", "lock_outbox")
"""The first parts of an upgrade. They may take seconds, but block writers for at most `OUTBOX_WAIT_S` of that time."""
OUTBOX_WAIT_S: Final = 0.2
"""The `lock_timeout` with which `database/migrate/lock_outbox` waits for the outbox, in seconds."""
FIRST_CLAIM_FUNCTIONS: Final = 33
"""The first schema version whose relays claim through database functions."""
FIRST_SERVICES: Final = 48
"""The first schema version whose relays know which service a sink belongs to."""
FIRST_UNMARKED: Final = 8
"""The first schema version whose relays do not mark the rows that they claim. An upgrade from an earlier one installs
guards, so that old and new relays can run side by side.
"""

CONCURRENT: Final = re.compile(
    r"""^(?: create\s+(?:unique\s+)?index\s+concurrently\s+if\s+not\s+exists\s+(?P<create>\w+)\s[^;]+
           | drop\s+index\s+concurrently\s+if\s+exists\s+relay\.(?P<drop>\w+)
           | alter\s+table\s+relay\.\w+\s+validate\s+constraint\s+(?P<validate>\w+)
         );""",
    re.MULTILINE | re.VERBOSE,
)
"""The forms of a concurrent step in a migration file. Each group is an action, and holds an object's name."""
CREATE_STATEMENT: Final = re.compile(r"create (?:or replace )?(?:table|view|sequence|type|function) relay\.(\w+)")
"""Matches a statement that creates an object with its own owner, and captures the object's name."""

Query = Callable[[LiteralString], list[tuple[Any, ...]]]


@dataclass(frozen=True, slots=True)
class ConcurrentStep:
    """A statement of a migration that takes time in proportion to a table, and so must not block writers."""

    action: str
    """`create` or `drop` for an index, `validate` for a constraint."""
    name: str
    text: str

    def __str__(self) -> str:
        labels = {"create": "building index", "drop": "dropping index", "validate": "validating constraint"}
        return f"{labels[self.action]} {self.name}"

    def blocking(self) -> str:
        """Return the step's SQL for use in a transaction.

        That SQL blocks writers, and does nothing if the step is done.
        """
        text = self.text.replace("concurrently", "", 1)
        return (
            statement("database/migrate/create_index").format(name=self.name, create=text)
            if self.action == "create"
            else text
        )


@dataclass(frozen=True)
class Migration:
    """One file, `sql/migrations/NNNN_name.sql`."""

    version: int
    name: str
    text: str

    def __str__(self) -> str:
        return f"{self.version:04}_{self.name}"

    @cached_property
    def concurrent_steps(self) -> list[ConcurrentStep]:
        matches = [(str(match.lastgroup), match) for match in CONCURRENT.finditer(self.text)]
        return [ConcurrentStep(action, match[action], match[0]) for action, match in matches]


def _files() -> list[tuple[int, Path]]:
    """Return the migration files of this release in order, each with its version."""
    return [(int(file.name.partition("_")[0]), file) for file in sorted((folder() / "migrations").glob("[0-9]*_*.sql"))]


@cache
def _read(version: int, file: Path, _modified_ns: int) -> Migration:
    """Read a migration. The modification time is in the cache's key, because `make schema` rewrites the newest."""
    # A database that is not UTF-8 may refuse the box-drawing characters in the comments.
    return Migration(version, file.stem.partition("_")[2], file.read_text(encoding="utf-8").translate(TO_ASCII))


def migrations() -> list[Migration]:
    """Return all migrations of this release, in order."""
    return [_read(version, file, file.stat().st_mtime_ns) for version, file in _files()]


def newest_version() -> int:
    """Return the version of the schema that this release was written for."""
    return max(version for version, _ in _files())


def applied_versions(query: Query, *, only_reads: bool = False) -> set[int]:
    """Return a database's applied versions, which may include compatible versions newer than this release.

    Args:
        query: runs a statement in the database, without parameters.
        only_reads: True if the caller will not migrate, which relaxes the checks of `refuse_foreign`.

    Raises:
        SchemaMismatch: `relay.migrations` lists a version that this release does not know.
        ActionRequired: as `refuse_foreign`.
    """
    if not refuse_foreign(query, only_reads=only_reads):
        return set()
    rows = query(statement("database/migrate/applied_migrations"))
    newest = newest_version()
    if unknown := [version for version, is_listed in rows if is_listed and version > newest]:
        raise SchemaMismatch(
            f'schema "relay" is at version {max(unknown)}, newer than this release, which knows {newest}; '
            "upgrade the relay from a newer checkout: pip install --upgrade '.[relay]'"
        )
    return {version for version, _ in rows}


def missing(query: Query, *, only_reads: bool = False) -> list[Migration]:
    """Return the migrations that a database lacks. Arguments and errors are those of `applied_versions`."""
    database_versions = applied_versions(query, only_reads=only_reads)
    return [migration for migration in migrations() if migration.version not in database_versions]


def concurrent_steps() -> list[ConcurrentStep]:
    """Return this release's concurrent steps. If an object has several steps, only the last is returned."""
    return list({step.name: step for file in migrations() for step in file.concurrent_steps}.values())


def unfinished(query: Query) -> list[ConcurrentStep]:
    """Return the concurrent steps that a database lacks although it has every migration. A newer schema lacks none,
    because a later release may have replaced their objects.
    """
    if max(applied_versions(query, only_reads=True), default=0) != newest_version():
        return []
    is_valid: dict[str, bool] = dict(query(statement("database/migrate/indexes_and_constraints")))
    return [
        step
        for step in concurrent_steps()
        if (step.name in is_valid if step.action == "drop" else not is_valid.get(step.name))
    ]


def refuse_foreign(query: Query, *, only_reads: bool) -> bool:
    """Refuse a schema that could run another role's code with our privileges. Return whether `relay.migrations` exists.

    This check reads only catalogs. It must run before any statement that reads from the schema or runs its code.

    Args:
        query: runs a statement in the database, without parameters.
        only_reads: True if the caller will not migrate. Then a foreign owner is refused only if it matters to readers,
            and a schema without `relay.migrations` need not be empty.

    Raises:
        ActionRequired: the schema has an untrusted owner, or contains unexpected objects.
    """
    has_migrations, foreign_owners, blocks_read_only_use, unsafe_features, other_objects = query(
        statement("database/migrate/schema_state")
    )[0]
    if foreign_owners and (blocks_read_only_use or not only_reads):
        raise ActionRequired(
            f"{foreign_owners}: expected the connected role, a member of it, a superuser, the owner of the database, "
            "or a role that another role granted to it, as its owner's code could run with your rights. Nothing was "
            "read: connect as another role, give the schema another owner, or drop it if nobody made it on purpose, "
            "and run: relay migrate"
        )
    if unsafe_features:
        raise ActionRequired(
            f"relay.migrations: expected an ordinary table without rules, triggers, children and policies, "
            f"got {unsafe_features}, "
            "whose code could run with your rights. It was not read: remove them, or drop the schema if nobody made "
            "it on purpose, and run: relay migrate"
        )
    if other_objects and not only_reads:
        raise ActionRequired(
            f"schema relay has no relay.migrations: expected it to be empty, "
            f"got {other_objects}. Nothing was changed: move "
            "or drop what is there, then run: relay migrate"
        )
    return bool(has_migrations)


def steps(files: Sequence[Migration]) -> dict[str, str]:
    """Return the SQL parts that apply and record these files, by name and in order, without the concurrent steps."""
    is_upgrade = bool(files) and files[0].version > 1
    parts = {"refuse_debezium": str(statement("database/migrate/refuse_debezium"))} if files and not is_upgrade else {}
    if is_upgrade and any(file.version not in ONLY_FUNCTIONS for file in files):
        locks_all = files[0].version <= LAST_LOCKING
        parts = {"end_autovacuum": statement("database/migrate/end_autovacuum"), "lock_outbox": _lock_outbox(locks_all)}
        if files[0].version <= FIRST_CLAIM_FUNCTIONS:
            fallback = statement("database/migrate/lock_outbox_before_0033")
            parts["lock_outbox"] = fallback.format(outbox_wait_s=OUTBOX_WAIT_S)
        if locks_all:
            parts["lock_sinks"] = statement("database/migrate/lock_sinks")
    if is_upgrade:
        parts |= {"earlier_owners": repair_owners(), "become_owner": statement("database/migrate/become_owner")}
    for file in files:
        if is_upgrade and file.version in BEFORE:
            parts[f"before_v{file.version}"] = statement(BEFORE[file.version])
        parts[f"v{file.version}"] = f"-- {file}\n{CONCURRENT.sub('', file.text)}"
        if is_upgrade and file.version in AFTER:
            parts[f"after_v{file.version}"] = statement(AFTER[file.version])
        record = statement(
            "database/migrate/record_migration" if file.version <= LAST_LISTED else "database/migrate/record_version"
        )
        parts[f"record_v{file.version}"] = record.format(version=file.version, name=file.name)
    if is_upgrade and files[0].version <= FIRST_UNMARKED:
        parts["begin_rollout"] = statement("database/migrate/begin_rollout")
    if is_upgrade:
        parts["leave_owner"] = statement("database/migrate/leave_owner")
    return parts


def _lock_outbox(with_tables: bool) -> str:
    """Return the SQL that locks the outbox. With `with_tables`, it also locks the tables that only relays write."""
    return statement("database/migrate/lock_outbox").format(with_tables=with_tables, outbox_wait_s=OUTBOX_WAIT_S)


@cache
def repair_owners() -> str:
    """Return the SQL that gives the schema's owner all objects that the migrations have made."""
    texts = [read_sql(folder() / "database" / "migrate.sql"), *(file.text for file in migrations())]
    names = {name for text in texts for name in CREATE_STATEMENT.findall(text)}
    return statement("database/migrate/repair_owners").format(names=",".join(sorted(names)))


def blocking_steps() -> dict[str, str]:
    """Return the SQL that runs the concurrent steps inside the transaction instead, by a name for each part."""
    return {f"{step.action}_{step.name}": step.blocking() for step in concurrent_steps()}


def blocks_writers(files: Sequence[Migration]) -> bool:
    """Return whether applying these files in one transaction would block writers while it reads their backlog."""
    is_upgrade = bool(files) and files[0].version > 1
    return is_upgrade and any(file.concurrent_steps or file.version <= LAST_SCANNING for file in files)


def renewals() -> dict[str, str]:
    """Return the SQL that ends every migration transaction, by a name for each part. It repairs owners, restores
    missing rows of `relay.migrations`, removes guards that no old relay needs any more, adds missing comments, and
    renews the grants.
    """
    names = ",".join(file.name for file in migrations()[:LAST_LISTED])
    return {
        "repair_owners": repair_owners(),
        "restore": statement("database/migrate/restore_migrations").format(names=names),
        "end_rollout": statement("database/migrate/end_rollout").format(lock_outbox=_lock_outbox(True)),
        "features": comments(),
        "rights": grants(),
    }


def script(files: Sequence[Migration], *, concurrently: bool = False) -> str:
    """Return one statement that applies these migrations, for psql or another tool.

    It is atomic wherever it runs, and restores the settings of the transaction around it.

    Args:
        concurrently: leave out the concurrent steps. The caller commits, and then calls `concurrent.finish`.
    """
    parts = steps(files) | ({} if concurrently else blocking_steps()) | renewals()
    steps_sql = "\n".join(f"execute ${name}$\n{text}${name}$;\n" for name, text in parts.items())
    begin = statement("database/migrate/begin_migration").strip()
    state = statement("database/migrate/schema_state").strip()
    warning = f"-- {BLOCKING_WARNING}\n" if blocks_writers(files) and not concurrently else ""
    return warning + statement("database/migrate/migration_script").format(begin=begin, state=state, steps=steps_sql)


def comments() -> LiteralString:
    """Return the SQL that gives a comment to each of our indexes and triggers on the outbox that lacks one."""
    return read_sql(folder() / "database" / "comments.sql")


def grants() -> str:
    """Return the SQL that grants the group roles their privileges, for psql."""
    return f"{read_sql(folder() / 'database' / 'grants.sql').strip()};\n"
