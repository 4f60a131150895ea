"""The part of a settle that gives messages the options that their jobs declare, such as a queue or a priority.

A message from a plain insert lacks these options, so its row is deleted and inserted again with them. See
`sinks/contract/declared.py`.
"""

from collections.abc import Sequence
from typing import Any

import psycopg
from psycopg.types.json import Jsonb

from relay.basics.statements import statement
from relay.claims.claim import Row
from relay.claims.ctid import lock_rows
from sinks.contract.declared import Declared


def write_again(conn: psycopg.Connection[Any], sink: str, rewrites: Sequence[tuple[Row, Declared]]) -> list[Row]:
    """Reinsert claimed messages with their declared options. Return the rows that cannot be rewritten yet, because a
    writer's open transaction has locked their `dedupe_key`.
    """
    ctids = lock_rows(conn, sink, [row for row, _ in rewrites])
    options = Jsonb({str(row.id): job_options for row, job_options in rewrites})
    try:
        with conn.transaction():
            ((timeout,),) = conn.execute(statement("claims/rewrites/lock_timeout"))
            conn.execute(statement("claims/rewrites/set_lock_timeout"), {"timeout": "20ms"})
            conn.execute(statement("claims/rewrites/write_again"), {"ctids": ctids, "options": options})
            conn.execute(statement("claims/rewrites/set_lock_timeout"), {"timeout": timeout})
    except psycopg.errors.LockNotAvailable:
        if len(rewrites) == 1:
            return [rewrites[0][0]]
        return [row for rewrite in rewrites for row in write_again(conn, sink, [rewrite])]
    return []
