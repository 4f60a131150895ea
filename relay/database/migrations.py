"""The version of a database's schema, and the SQL that creates or upgrades it.

A new database gets `sql/schema.sql`, and an existing one the files of `sql/upgrades/` that it lacks. Either way, all of
`sql/functions/` is installed in the middle: each file has a part that runs before that, and may have one that runs
after it.

A file's statements run in one transaction with those of the other missing files. The exceptions are those that read a
whole table (`ConcurrentStep`): `relay/database/concurrent.py` runs them afterwards.

This module imports no third-party library, because applications that only write messages use it too.
"""

import re
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import cache, cached_property
from pathlib import Path
from typing import Any, Final, LiteralString

from relay.basics.statements import folder, read_sql, statement
from relay.errors import ActionRequired, SchemaMismatch

OLDEST_SCHEMA: Final = 50
"""The oldest schema whose relays may run on this release's schema. The database records it in `relay.migrations`.
An upgrade that raises it must update that row, because an insert would stop a logical subscriber.
"""
OLDEST_RELEASE: Final = "1.24"
"""The first release with that schema."""
INTERMEDIATE_RELEASE: Final = "1.25.2"
"""The release through which older relays can upgrade without a pause."""

FUNCTIONS_LINE: Final = "-- The functions are installed here.\n"
"""The line that separates the two parts of a file."""
DROPS_OLD_CLAIM_LOG: Final = 51
"""The first version whose relays do not read the Kafka claim log of schema 2."""
LAST_SCANNING: Final = 24
"""The last version that reads the whole outbox inside the migration's transaction, while writers wait."""
BLOCKING_WARNING: Final = (
    "This upgrade runs in one transaction, so writers wait while it reads the whole outbox. "
    "With a large backlog, use `relay migrate`: see `relay docs upgrading`."
)
FIRST_PARTS: Final = ("refuse_old_tokens", "end_autovacuum", "lock_tables")
"""The first parts of an upgrade. They may take seconds, but block writers only briefly: see `OUTBOX_WAIT_S`."""
OUTBOX_WAIT_S: Final = 0.2
"""The time for which `database/migrate/lock_tables` may block writers before it gives up, in seconds."""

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
    """One file, `sql/upgrades/NNNN_name.sql`."""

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
    return [(int(file.name.partition("_")[0]), file) for file in sorted((folder() / "upgrades").glob("[0-9]*_*.sql"))]


@cache
def _read(version: int, file: Path) -> Migration:
    return Migration(version, file.stem.partition("_")[2], read_sql(file))


def migrations() -> list[Migration]:
    """Return all migrations of this release, in order."""
    return [_read(version, file) for version, file in _files()]


def newest_version() -> int:
    """Return the version of the schema that this release was written for."""
    return max(version for version, _ in _files())


def installed_version(query: Query, *, only_reads: bool = False) -> int:
    """Return the version of a database's schema, which may be newer than this release. Without a schema, return 0.

    Args:
        query: runs a statement in the database, without parameters.
        only_reads: True if the caller will not migrate, which relaxes the checks of `refuse_foreign`.

    Raises:
        SchemaMismatch: this release is older than the oldest that the database allows.
        ActionRequired: as `refuse_foreign`.
    """
    if not refuse_foreign(query, only_reads=only_reads):
        return 0
    [(version, oldest)] = query(statement("database/migrate/versions"))
    newest = newest_version()
    if oldest > newest:
        raise SchemaMismatch(
            f'schema "relay" is at version {max(version, oldest)}, newer than this release, which knows {newest}; '
            "upgrade the relay from a newer checkout: pip install --upgrade '.[relay]'"
        )
    return int(version)


def missing(query: Query, *, only_reads: bool = False) -> list[Migration]:
    """Return the migrations that a database lacks. Arguments and errors are those of `installed_version`."""
    version = installed_version(query, only_reads=only_reads)
    return [_read(number, file) for number, file in _files() if number > version]


def is_new(files: Sequence[Migration]) -> bool:
    """Return whether a database that lacks these migrations has no schema yet."""
    return bool(files) and files[0].version == 1


def concurrent_steps() -> list[ConcurrentStep]:
    """Return this release's concurrent steps. If an object has several steps, only the last is returned."""
    return list({step.name: step for file in migrations() for step in file.concurrent_steps}.values())


def unfinished(query: Query) -> list[ConcurrentStep]:
    """Return the concurrent steps that a database lacks although it has every migration. A newer schema lacks none,
    because a later release may have replaced their objects.
    """
    if installed_version(query, only_reads=True) != newest_version():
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
    if not files:
        return {}
    if is_new(files):
        return _creation(files[-1].version)
    return _refusals(files) | _upgrade(files)


def _creation(version: int) -> dict[str, str]:
    before, _, after = read_sql(folder() / "schema.sql").partition(FUNCTIONS_LINE)
    # The gem finds out from the names `v1` and `vVERSION` that a script is complete, and which version it creates.
    return {
        "refuse_debezium": statement("database/migrate/refuse_debezium"),
        "v1": before,
        "functions": _functions(),
        f"v{version}": after,
        **_last_parts(version),
    }


def _refusals(files: Sequence[Migration]) -> dict[str, str]:
    parts = {"refuse_old_relays": _refusal_of_old_relays()}
    if files[0].version <= DROPS_OLD_CLAIM_LOG:
        parts["refuse_old_tokens"] = statement("database/migrate/refuse_old_tokens")
    return parts


def _refusal_of_old_relays() -> str:
    return statement("database/migrate/refuse_old_relays").format(
        schema=OLDEST_SCHEMA, release=OLDEST_RELEASE, last_release=INTERMEDIATE_RELEASE
    )


def _upgrade(files: Sequence[Migration]) -> dict[str, str]:
    before_functions = {}
    after_functions = {}
    for file in files:
        before, _, after = CONCURRENT.sub("", file.text).partition(FUNCTIONS_LINE)
        before_functions[f"upgrade_{file}"] = before
        if after:
            after_functions[f"finish_{file}"] = after
    return {
        "end_autovacuum": statement("database/migrate/end_autovacuum"),
        "lock_tables": statement("database/migrate/lock_tables").format(outbox_wait_s=OUTBOX_WAIT_S),
        # An old relay may have started during the wait for the locks.
        "refuse_late_relays": _refusal_of_old_relays(),
        "earlier_owners": repair_owners(),
        "become_owner": statement("database/migrate/become_owner"),
        **before_functions,
        "functions": _functions(),
        **after_functions,
        **_last_parts(files[-1].version),
        "leave_owner": statement("database/migrate/leave_owner"),
    }


def _functions() -> str:
    return "\n".join(read_sql(file) for file in sorted((folder() / "functions").glob("*.sql")))


def _last_parts(version: int) -> dict[str, str]:
    return {
        "compile_routes": statement("admin/restore/recompile"),
        "record_version": statement("database/migrate/record_version").format(version=version),
    }


@cache
def repair_owners() -> str:
    """Return the SQL that gives the schema's owner all objects that this release creates."""
    texts = [read_sql(folder() / "database" / "migrate.sql"), read_sql(folder() / "schema.sql"), _functions()]
    names = {name for text in texts for name in CREATE_STATEMENT.findall(text)}
    return statement("database/migrate/repair_owners").format(names=",".join(sorted(names)))


def blocking_steps() -> dict[str, str]:
    """Return the SQL that runs the concurrent steps inside the transaction instead, by a name for each part."""
    return {f"{step.action}_{step.name}": step.blocking() for step in concurrent_steps()}


def blocks_writers(files: Sequence[Migration]) -> bool:
    """Return whether applying these files in one transaction would block writers while it reads their backlog."""
    return not is_new(files) and any(file.concurrent_steps or file.version <= LAST_SCANNING for file in files)


def renewals() -> dict[str, str]:
    """Return the SQL that ends every migration transaction, by a name for each part. It repairs owners, records the
    oldest schema whose relays may run, adds missing comments, and renews the grants.
    """
    oldest = next(file for file in migrations() if file.version == OLDEST_SCHEMA)
    return {
        "repair_owners": repair_owners(),
        "record_oldest": statement("database/migrate/record_oldest").format(version=oldest.version, name=oldest.name),
        "features": comments(),
        "rights": grants(),
    }


def script_parts(files: Sequence[Migration], *, concurrently: bool = False) -> dict[str, str]:
    """Return all parts of the script that applies these files. See `script` for `concurrently`."""
    builds = {} if concurrently or is_new(files) else blocking_steps()
    triggers = {} if is_new(files) else {"name_headers": statement("database/migrate/name_headers")}
    return steps(files) | builds | renewals() | triggers


def script(files: Sequence[Migration], *, concurrently: bool = False) -> str:
    """Return one statement that applies these migrations, for psql or another tool.

    It does nothing in a database that has them already, and refuses a database with any other version.

    Args:
        concurrently: leave out the concurrent steps. The caller commits, and then calls `concurrent.finish`.
    """
    parts = script_parts(files, concurrently=concurrently)
    steps_sql = "\n".join(f"execute ${name}$\n{text}${name}$;\n" for name, text in parts.items())
    version = files[0].version - 1 if files else newest_version()
    target = files[-1].version if files else version
    body = statement("database/migrate/from_version").format(version=version, target=target, steps=steps_sql)
    warning = f"-- {BLOCKING_WARNING}\n" if blocks_writers(files) and not concurrently else ""
    return warning + atomic_script(body)


def atomic_script(body: str) -> str:
    """Return a statement that runs PL/pgSQL under the lock of migrations, with the schema's version in `v_version`.

    The statement is atomic wherever it runs, and restores the settings of the transaction around it.
    """
    return statement("database/migrate/migration_script").format(
        begin=statement("database/migrate/begin_migration").strip(),
        state=statement("database/migrate/schema_state").strip(),
        versions=statement("database/migrate/versions").strip(),
        steps=body,
    )


def comments() -> LiteralString:
    """Return the SQL that gives a comment to each of our indexes and triggers on the outbox that lacks one."""
    return read_sql(folder() / "database" / "comments.sql")


def grants() -> str:
    """Return the SQL that grants the group roles their privileges, for psql."""
    return f"{read_sql(folder() / 'database' / 'grants.sql').strip()};\n"
