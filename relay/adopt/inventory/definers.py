"""Finds the `security definer` functions that insert jobs.

The head-start trigger of such an insert runs as the function's owner, so that role needs the trigger's privileges.
"""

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
    # A `security invoker` function runs with its caller's role, so the functions that call it are searched too.
    while pattern:
        matching_functions = [function for function in functions if re.search(pattern, function[-1], re.IGNORECASE)]
        functions = [function for function in functions if function not in matching_functions]
        for _, full_name, definer, _ in matching_functions:
            if definer:
                functions_by_owner.setdefault(definer, []).append(full_name)
        pattern = "|".join(
            rf'\b{re.escape(short_name)}"?\s*\(' for short_name, _, definer, _ in matching_functions if not definer
        )
    # The trigger that reserves jobs is deferred. Before PostgreSQL 18, a deferred trigger runs as the role that
    # commits, so the function's caller may need the privileges too.
    caller_note = ", or at the commit as the function's caller" if head_start_by == "reservation" else ""
    return [
        f"jobs come through {', '.join(sorted(set(names)))}, which is security definer. The head start's trigger "
        f'then runs as role "{owner}"{caller_note}. Unless that role has the grants of the plan, few of these jobs move'
        for owner, names in sorted(functions_by_owner.items())
    ]
