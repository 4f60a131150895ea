"""Builds an SQL condition for the native workers' claim query, which gives relays a head start without a trigger.

The condition hides the jobs that a ready relay is about to take. It must never hide a job that no relay will take, so
relays publish the jobs that they skip. They also publish a digest of their configuration. A condition that was
generated for another configuration has another digest, and hides nothing.
"""

import hashlib
import json
import re
from dataclasses import replace
from typing import Any, Final

import psycopg
from psycopg.sql import SQL, Composable, Composed

from relay.adopt.libraries.custom_table.fragments import AND
from relay.adopt.libraries.table import Table
from relay.basics.statements import statement
from relay.config.adoptions import AdoptionSettings

CONDITION_SETTINGS: Final = (
    *("id", "key", "kind", "kind_is", "queue", "run_at", "state", "waiting", "where", "empty", "locked_until"),
    "time_zone",
)
"""The settings that determine the condition. Changing this list would disable all deployed conditions."""
_TABLE_ALIAS_PREFIX: Final = re.compile(r"""(?<![\w."'])t\.(?=")""")


def digest(adoption: AdoptionSettings) -> str:
    """Return a short text that differs for configurations that need different conditions."""
    options = adoption.options.model_dump(mode="json")
    settings = [adoption.adapter.table, adoption.queues, adoption.kinds, *(options[key] for key in CONDITION_SETTINGS)]
    return hashlib.blake2b(json.dumps(settings).encode(), digest_size=4, usedforsecurity=False).hexdigest()


def text_of(conn: psycopg.Connection[Any], adoption: AdoptionSettings) -> str:
    """Return the SQL condition under which a worker may claim a job. Call `table_checks.problems` first."""
    table = Table.of(adoption.adapter).for_new_rows()
    names = replace(table.sql, sets_zone=False).names()
    options = table.options
    types = [table.sql.types.get(column, "") for column in (*options.id_parts, options.key) if column]
    needed_parts = {
        "in_share": True,
        "not_skipped": True,
        "taken": True,
        "in_queues": adoption.queues is not None,
        "of_kinds": adoption.kinds is not None,
        "same_formats": any(type_name.startswith(("timestamp", "date")) for type_name in types),
    }
    parts = [_sql(name, **names) for name, is_needed in needed_parts.items() if is_needed]
    values = {**table.values(), **adoption.filters, "adoption": adoption.name, "digest": digest(adoption)}
    text = psycopg.ClientCursor(conn).mogrify(_sql("whole", parts=AND.join(parts)), values)
    return _TABLE_ALIAS_PREFIX.sub("", text)


def _sql(name: str, **parts: Composable) -> Composed:
    return SQL(statement(f"adopt/cutover/claim_condition/{name}").rstrip()).format(**parts)
