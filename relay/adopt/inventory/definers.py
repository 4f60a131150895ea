"""Finds the `security definer` functions through which jobs come. A head start's trigger then runs as their owner."""

from __future__ import annotations

import re
from typing import Any

import psycopg

from relay.basics.statements import statement


def definer_warnings(conn: psycopg.Connection[Any], table: tuple[str, str], head_start_by: str) -> list[str]:
    """Return a warning for each role that owns such a function. The functions are only read, and never run."""
    functions = conn.execute(statement("adopt/libraries/custom_table/catalog/functions")).fetchall()
    schema, name = map(re.escape, table)
    wanted = rf'\binto\s+("?{schema}"?\.)?"?{name}(?![\w.])'
    by_owner: dict[str, list[str]] = {}
    # A function that runs as its caller passes the role on, so its callers are searched too.
    while wanted:
        found = [one for one in functions if re.search(wanted, one[-1], re.IGNORECASE)]
        functions = [one for one in functions if one not in found]
        for _, full_name, definer, _ in found:
            if definer:
                by_owner.setdefault(definer, []).append(full_name)
        wanted = "|".join(rf'\b{re.escape(short)}"?\s*\(' for short, _, definer, _ in found if not definer)
    # A reservation's trigger is deferred. Before PostgreSQL 18, it runs as the role that commits.
    or_caller = ", or at the commit as the function's caller" if head_start_by == "reservation" else ""
    return [
        f"jobs come through {', '.join(sorted(set(names)))}, which is security definer. The head start's trigger "
        f'then runs as role "{owner}"{or_caller}. Unless that role has the grants of the plan, few of these jobs move'
        for owner, names in sorted(by_owner.items())
    ]
