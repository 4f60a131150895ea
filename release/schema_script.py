"""The SQL file of a release, for teams that migrate with a tool of their own and have no Python.

The script of `relay migrate --sql` fits one version. This one has the parts for every version, so one file serves a new
database and an old one.
"""

from collections import defaultdict
from graphlib import TopologicalSorter
from itertools import pairwise
from typing import Final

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
        parts = migrations.script_parts(later)
        texts |= parts
        for name in parts:
            needed_by[name].append(installed)
        for earlier, name in pairwise(parts):
            order.add(name, earlier)
    guarded = "\n".join(
        f"if v_version = any(array{needed_by[name]}) then execute ${name}$\n{texts[name]}${name}$; end if;\n"
        for name in order.static_order()
    )
    return HEADING.format(version=version, schema=files[-1].version) + migrations.atomic_script(guarded)
