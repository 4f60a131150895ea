"""The numbered files of the schema, and the one statement that they make. It imports no library: writers use it."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any, LiteralString

from relay.errors import ActionRequired, SchemaMismatch
from relay.statements import folder, statement

TO_ASCII = str.maketrans("─│├└┘▶▲→", "-|++'>^>")

Query = Callable[[LiteralString], list[tuple[Any, ...]]]


@dataclass(frozen=True, slots=True)
class Migration:
    """One file, `sql/migrations/NNNN_name.sql`."""

    version: int
    name: str
    text: str

    def __str__(self) -> str:
        return f"{self.version:04}_{self.name}"


def migrations() -> list[Migration]:
    """Every file of this release, in order."""
    files = sorted((folder() / "migrations").glob("[0-9]*_*.sql"))
    # A database in another encoding has no place for what comments are drawn with.
    parts = [(file.stem.partition("_"), file.read_text(encoding="utf-8").translate(TO_ASCII)) for file in files]
    return [Migration(int(number), name, text) for (number, _, name), text in parts]


def missing(query: Query, *, only_reads: bool = False) -> list[Migration]:
    """The files that a database does not have yet.

    Args:
        query: runs a statement there, without parameters.
        only_reads: whether the caller migrates nothing.

    Raises:
        SchemaMismatch: the database has more than this release knows.
        ActionRequired: as `refuse_foreign`.
    """
    there: set[int] = set()
    if refuse_foreign(query, only_reads=only_reads):
        there = {version for (version,) in query(statement("database/applied_migrations"))}
    ours = migrations()
    newer = sorted(there - {migration.version for migration in ours})
    if newer:
        raise SchemaMismatch(
            f'schema "relay" is at version {newer[-1]}, newer than this release, which knows {ours[-1].version}; '
            "upgrade the relay: pip install --upgrade outbox-relay"
        )
    return [migration for migration in ours if migration.version not in there]


def refuse_foreign(query: Query, *, only_reads: bool) -> bool:
    """Refuse a schema that may run somebody else's code with our rights; whether there is relay.migrations.

    It reads catalogs only, and has to come before whatever reads or runs anything in the schema.

    Args:
        query, only_reads: as of `missing`.

    Raises:
        ActionRequired: the schema belongs to somebody else, or holds something in place of what belongs there.
    """
    has_migrations, foreign_owners, matters_to_readers, odd, others = query(statement("database/schema_state"))[0]
    if foreign_owners and (matters_to_readers or not only_reads):
        raise ActionRequired(
            f"{foreign_owners}: expected the connected role, a member of it, a superuser, the owner of the database, "
            "or a role that another role granted to it, as its owner's code could run with your rights. Nothing was "
            "read: connect as another role, give the schema another owner, or drop it if nobody made it on purpose, "
            "and run: relay migrate"
        )
    if odd:
        raise ActionRequired(
            f"relay.migrations: expected an ordinary table without rules, triggers, children and policies, got {odd}, "
            "whose code could run with your rights. It was not read: remove them, or drop the schema if nobody made "
            "it on purpose, and run: relay migrate"
        )
    if others and not only_reads:
        raise ActionRequired(
            f"schema relay has no relay.migrations: expected it to be empty, got {others}. Nothing was changed: move "
            "or drop what is there, then run: relay migrate"
        )
    return bool(has_migrations)


def script(files: Sequence[Migration]) -> str:
    """What runs these files: one statement, which is all or nothing wherever it is run, and leaves the settings of the
    transaction around it as they were."""
    steps = []
    for file in files:
        tag = f"$v{file.version}$"
        steps.append(f"-- {file}\nexecute {tag}\n{file.text}{tag};\n")
        values = {"version": file.version, "name": f"'{file.name}'"}
        steps.append(f"{statement('database/record_migration').strip() % values};\n")
    steps.append(f"execute $rights$\n{grants()}$rights$;\n")
    begin = statement("database/begin_migration").strip()
    state = statement("database/schema_state").strip()
    return statement("database/migration_script").format(begin=begin, state=state, steps="\n".join(steps))


def grants() -> str:
    """What gives the group roles their rights, for psql."""
    return f"{statement('database/grants').strip()};\n"
