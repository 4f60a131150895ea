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
    pattern = rf'\binto\s+("?{schema}"?\.)?"?{name}(?![\w.])'
    functions_by_owner: dict[str, list[str]] = {}
    # A function that runs as its caller passes the role on, so its callers are searched too.
    while pattern:
        matching_functions = [function for function in functions if re.search(pattern, function[-1], re.IGNORECASE)]
        functions = [function for function in functions if function not in matching_functions]
        for _, full_name, definer, _ in matching_functions:
            if definer:
                functions_by_owner.setdefault(definer, []).append(full_name)
        pattern = "|".join(
            rf'\b{re.escape(short_name)}"?\s*\(' for short_name, _, definer, _ in matching_functions if not definer
        )
    # A reservation's trigger is deferred. Before PostgreSQL 18, it runs as the role that commits.
    caller_note = ", or at the commit as the function's caller" if head_start_by == "reservation" else ""
    return [
        f"jobs come through {', '.join(sorted(set(names)))}, which is security definer. The head start's trigger "
        f'then runs as role "{owner}"{caller_note}. Unless that role has the grants of the plan, few of these jobs move'
        for owner, names in sorted(functions_by_owner.items())
    ]
