"""The SQL file of a release, for teams that migrate with a tool of their own and have no Python.

`relay migrate --sql` needs to be told the version that the database has. This script finds it out. So one file serves a
new database and an old one, and does nothing where `relay migrate` came first.
"""

from __future__ import annotations

from collections import defaultdict
from graphlib import TopologicalSorter
from itertools import pairwise
from pathlib import Path
from typing import Final

from relay.basics.statements import statement
from relay.database import migrations

HEADING: Final = """\
-- outbox-relay {version}: creates the schema "relay", or upgrades it to version {schema}. It is safe to run repeatedly.
-- An upgrade may build indexes while writers wait. With a large backlog, run `relay migrate` first.
"""


def schema_script(version: str) -> str:
    """Return one statement that brings any database to the schema of this release."""
    files = migrations.migrations()
    texts: dict[str, str] = {}
    needed_by: defaultdict[str, list[int]] = defaultdict(list)
    order: TopologicalSorter[str] = TopologicalSorter()
    for installed in range(files[-1].version):
        later = [file for file in files if file.version > installed]
        parts = migrations.steps(later) | migrations.blocking_steps() | migrations.renewals()
        texts |= parts
        for name in parts:
            needed_by[name].append(installed)
        for earlier, name in pairwise(parts):
            order.add(name, earlier)
    guarded = "\n".join(
        f"if v_from = any(array{needed_by[name]}) then execute ${name}$\n{texts[name]}${name}$; end if;\n"
        for name in order.static_order()
    )
    choice = Path(__file__).with_suffix(".sql").read_text(encoding="utf-8")
    return HEADING.format(version=version, schema=files[-1].version) + statement(
        "database/migrate/migration_script"
    ).format(
        begin=statement("database/migrate/begin_migration").strip(),
        state=statement("database/migrate/schema_state").strip(),
        steps=choice.format(applied=statement("database/migrate/applied_migrations").strip(), parts=guarded),
    )
