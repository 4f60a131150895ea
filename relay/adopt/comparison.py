"""The rows for `relay compare`, as the messages that they would become. Nothing is committed."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any, Final

import psycopg
from psycopg.sql import SQL, Identifier, Literal

from relay.adopt import table_checks
from relay.adopt.libraries.table import Table
from relay.adopt.library import identifier
from relay.adopt.limits import message_of
from relay.adopt.own_table.catalog import read_definition
from relay.adopt.rows import UNREAD, MessageIds, read_facts
from relay.adopt.transfer import MOVE_ALL, SkippedJob, filters, message_headers, plan_move, read_jobs
from relay.basics.statements import statement
from relay.config.adoptions import AdoptionSettings
from relay.config.settings import UNROUTED
from relay.database.connection import Database
from relay.database.scans import query_by_scan, scan
from relay.errors import ActionRequired, UsageError
from sinks.base import Message, read_headers
from sinks.contract.takeover import SampleRow

MOST_BYTES: Final = 256 * 2**20
"""The most bytes of an adoption's bodies that are compared."""
NEWEST_FIRST: Final = SQL(statement("adopt/compare/newest_first"))


@dataclass
class Sample:
    """Rows of one table, the newest first."""

    by_sink: defaultdict[str, list[SampleRow]] = field(default_factory=lambda: defaultdict(list))
    unsent: defaultdict[str, list[str]] = field(default_factory=lambda: defaultdict(list))
    """The ids of the rows that would reach no sink, by the reason."""


def of_adoption(database: Database, adoption: AdoptionSettings, sink: str, rows: int) -> Sample:
    """Return the newest rows of an adopted table, also those that the present producer has marked as sent.

    Raises:
        UsageError: the table is a job library's, or a view.
        ActionRequired: the adoption does not fit its table, or this role may not read it.
    """
    table, sample = adoption.at, Sample()
    try:
        with database.transaction() as conn:
            conn.execute(statement("adopt/inventory/begin"))
            table_checks.check(conn, adoption, thorough=False)
            if not (isinstance(table, Table) and table.definition and table.definition.is_table):
                raise UsageError(f'expected the adoption of a table of your own, got "{adoption.name}"')
            query = table.statement("newest", newest_first=NEWEST_FIRST)
            jobs = list(read_jobs(conn, adoption, query, {**filters(adoption), "limit": rows, "bytes": MOST_BYTES}))
            facts = read_facts(conn, adoption, [job.id for job in jobs], with_created_at=True)
            ids = MessageIds(conn.info.dbname, adoption.at)
            planned = [plan_move(ids, adoption, job, facts.get(job.id, UNREAD), MOVE_ALL, None) for job in jobs]
    except ActionRequired as error:
        raise ActionRequired(table_checks.explain(error, table)) from error
    for one in planned:
        if isinstance(one, SkippedJob):
            sample.unsent[one.reason].append(one.id)
            continue
        created_us = round(datetime.fromisoformat(one.created_at).timestamp() * 1e6) if one.created_at else 0
        message = message_of(one.content, message_headers(adoption, one.job, one.content))
        sample.by_sink[sink].append(
            SampleRow(one.job.id, message._replace(message_id=one.message_id, created_us=created_us))
        )
    return sample


def find_table(database: Database, name: str) -> tuple[str, str, bool]:
    """Return a table's schema and name, and whether its types could run their owner's code. Raises `UsageError`."""
    found = database.query(statement("adopt/compare/find_table"), {"name": name.replace('"', "")})
    if len(found) != 1:
        choice = f": choose {' or '.join(f'{schema}.{table}' for schema, table, _ in found)}" if found else ""
        raise UsageError(f'expected an adoption or one table, got "{name}"{choice}')
    return found[0]


def of_table(database: Database, name: str, columns: Sequence[str], rows: int) -> Sample:
    """Return the newest rows of a table as the trigger `relay.accept_debezium` and the routes would write them.

    Args:
        columns: the trigger's arguments. Without any, those of the table's own trigger count, if it has one.

    Raises:
        UsageError: no table has this name, or several have.
        ActionRequired: the trigger refuses the rows, or converting them could run code of the table's owner.
    """
    schema, table, has_own_types = find_table(database, name)
    with database.transaction() as conn:
        conn.execute(statement("adopt/compare/isolate"), prepare=False)
        definition = read_definition(conn, (schema, table))
        if definition is None or definition.has_own_casts or has_own_types:
            raise ActionRequired(f"the types of {name} could run their owner's code with this role; use --pending")
        for (given,) in (
            () if columns else conn.execute(statement("adopt/compare/arguments"), {"schema": schema, "table": table})
        ):
            columns = bytes(given).decode(conn.info.encoding).split("\0")[:-1]
        try:
            messages = _converted(conn, (schema, table), columns, rows)
        except (psycopg.errors.UndefinedColumn, psycopg.errors.InvalidParameterValue) as error:
            cause = (error.diag.message_primary or "").partition(": ")[2]
            raise UsageError(f"{name}: {cause}; name its columns as in: --column aggregateid=COLUMN") from error
        except psycopg.errors.InsufficientPrivilege as error:
            needs = f"relay_worker, relay_writer, select on {name}, and temporary tables"
            raise ActionRequired(f"{error.diag.message_primary}: this command needs {needs}") from error
    return _sample(messages)


def pending(database: Database, sink: str, rows: int) -> Sample:
    """Return the newest messages that wait in the outbox for a sink."""
    return _sample(query_by_scan(database, statement("adopt/compare/pending"), {"sink": sink, "rows": rows}))


def _converted(
    conn: psycopg.Connection[Any], table: tuple[str, str], columns: Sequence[str], rows: int
) -> list[tuple[Any, ...]]:
    """Return the messages that the trigger writes for the newest rows, and roll them back."""
    arguments = SQL(", ").join(map(Literal, columns))
    scratch = SQL(statement("adopt/compare/scratch_table")).format(table=Identifier(*table), arguments=arguments)
    with conn.transaction(force_rollback=True):
        conn.execute(scratch, prepare=False)
        ((after,),) = conn.execute(statement("adopt/compare/last_id"))
        convert = SQL(statement("adopt/compare/convert")).format(table=identifier(*table), newest_first=NEWEST_FIRST)
        conn.execute(convert, {"rows": rows}, prepare=False)
        return scan(conn, statement("adopt/compare/converted"), {"after": after})


def _sample(messages: Iterable[tuple[Any, ...]]) -> Sample:
    sample = Sample()
    for sink, kind, key, payload, body, text, message_id, created_us in messages:
        headers = read_headers(text)
        row_id = str(headers.get("id", message_id))
        if sink == UNROUTED:
            sample.unsent["no route matches their kind; add one, and run relay apply"].append(row_id)
        else:
            data = None if payload is None else payload.encode()
            message = Message(0, kind, key, data, body, headers, message_id, 1, created_us)
            sample.by_sink[sink].append(SampleRow(row_id, message))
    return sample
