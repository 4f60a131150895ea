"""The rows for `relay compare`, as the messages that they would become. Nothing is committed."""

from __future__ import annotations

import re
import time
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from functools import partial
from itertools import count
from typing import Any, Final, NamedTuple

import psycopg
from psycopg.sql import SQL, Composable, Composed, Identifier, Literal

from relay.adopt.libraries import table_checks
from relay.adopt.libraries.custom_table.catalog import Definition, read_definition
from relay.adopt.libraries.custom_table.filters import filter_terms
from relay.adopt.libraries.custom_table.fragments import AND, COMMA, TRUE, raw
from relay.adopt.libraries.custom_table.options import Expression, TableOptions, columns_of
from relay.adopt.libraries.custom_table.vocabulary import STATE, meaning_of_mark, plain
from relay.adopt.libraries.custom_table.write_order import find_counters
from relay.adopt.libraries.table import Table
from relay.adopt.library import identifier
from relay.adopt.polling.conversion import MOVE_ALL, message_headers, plan_move
from relay.adopt.polling.limits import message_of
from relay.adopt.polling.reading import SkippedJob, read_jobs
from relay.adopt.polling.rows import UNREAD, MessageIds, read_metadata
from relay.basics.statements import statement
from relay.config.adoptions import AdoptionSettings
from relay.config.settings import UNROUTED
from relay.database.connection import Database
from relay.database.scans import query_by_scan, scan, snapshot
from relay.errors import ActionRequired, UsageError
from sinks.base import Message, read_headers
from sinks.contract.takeover import Position, SampleRow

MOST_BYTES: Final = 256 * 2**20
"""The most bytes of an adoption's bodies that are compared."""
SEARCHED_ROWS: Final = 500_000
"""The number of newest rows that are searched for rare event types."""
TYPE_COLUMN: Final = re.compile(r"(?i).*(type|topic|kind|destination|channel)(_?name)?|event|(event_?)?name")
"""Matches the columns that a producer may route by, even if our configuration does not use them."""
COMMIT_ORDER: Final = "whether a key's writers always commit in insert order: see relay docs guides/compare.md#order"
WATCH_S: Final = 10.0
WATCH_INTERVAL_S: Final = 0.05
"""A table whose rows are deleted is read at this interval, for `WATCH_S` or until it has had a row."""


class Picked(NamedTuple):
    """A row of the statement `pick`."""

    relid: int
    ctid: str
    id: str
    is_recent: bool
    is_waiting: bool
    is_included: bool
    rank: int


@dataclass
class Sample:
    """Rows of one table, the newest first."""

    by_sink: defaultdict[str, list[SampleRow]] = field(default_factory=lambda: defaultdict(list))
    unsent: defaultdict[str, list[str]] = field(default_factory=lambda: defaultdict(list))
    """The ids of the rows that would reach no sink, by the reason."""
    not_checked: dict[str, str] = field(default_factory=dict)
    table: Table | None = None
    """The adopted table, whose rows the producer marks or deletes."""

    def refresh(self, database: Database) -> None:
        """Find out which rows still wait. A producer marks a row only after it has sent the record."""
        for rows in self.by_sink.values():
            if self.table and (ids := [row.id for row in rows if row.is_waiting]):
                with database.transaction() as conn:
                    conn.execute(statement("adopt/inventory/report/begin"))
                    query = _sql("still_waiting", self.table.names())
                    waiting = {one for (one,) in conn.execute(query, {**self.table.values(), "ids": ids})}
                rows[:] = [row._replace(is_waiting=row.id in waiting) for row in rows]


def _sql(name: str, names: Mapping[str, Composable]) -> Composed:
    return SQL(statement(f"adopt/comparison/samples/{name}")).format(**names)


def _type_columns(definition: Definition, named: Sequence[str] = ()) -> list[Composable]:
    return [raw(name) for name in definition.columns if name in named or TYPE_COLUMN.fullmatch(name)]


def _places(picked: Sequence[Picked]) -> dict[str, Any]:
    return {"relids": [one.relid for one in picked], "places": [one.ctid for one in picked]}


def _has_fed_relay(database: Database, table: tuple[str, str]) -> bool:
    return bool(
        database.query(statement("adopt/comparison/samples/has_fed_relay"), {"schema": table[0], "table": table[1]})[0][
            0
        ]
    )


def _unrouted_kinds(database: Database, sink: str, rows: Iterable[SampleRow | SkippedJob]) -> set[str]:
    asked = {"sink": sink, "kinds": list({one.message.kind for one in rows if isinstance(one, SampleRow)})}
    return {kind for (kind,) in database.query(statement("adopt/comparison/samples/unrouted_kinds"), asked)}


def _new_sample(rows: int) -> Sample:
    limit = f"rows before the newest {rows:,}, except a few of each event type among the newest {SEARCHED_ROWS:,}"
    return Sample(not_checked={"older_rows": limit})


def of_adoption(database: Database, adoption: AdoptionSettings, sink: str, rows: int, wait_s: float = 0.0) -> Sample:
    """Return a sample of an adopted table, with rows that the present producer has marked as sent.

    If rows are deleted once they are sent, they are collected as they pass through the table, for at most `wait_s`.

    Raises:
        UsageError: the table is a job library's, or a view.
        ActionRequired: the adoption does not fit its table, or this role may not read it.
    """
    table, sample, began = adoption.adapter, _new_sample(rows), time.monotonic()
    found: dict[str, SampleRow | SkippedJob] = {}
    try:
        with database.transaction() as conn:
            conn.execute(statement("adopt/inventory/report/begin"))
            table_checks.check(conn, adoption, thorough=False)
        if not (isinstance(table, Table) and table.definition and table.definition.is_table):
            raise UsageError(f'expected the adoption of a custom table, got "{adoption.name}"')
        for nth in count():
            with snapshot(database) as conn:
                conn.execute(statement("adopt/inventory/report/begin"))
                read = partial(_read_adopted, conn, adoption, table, table.definition, rows, nth)
                try:
                    with conn.transaction():
                        newer = read(is_narrow=False)
                except psycopg.DataError:
                    # The configuration's SQL need not work for rows that the relay will never read.
                    sample.not_checked["rare_types"] = "rare types and rows outside where, for which your SQL fails"
                    newer = read(is_narrow=True)
            found = newer | {name: one for name, one in found.items() if name not in newer}
            is_over = time.monotonic() - began >= (min(wait_s, WATCH_S) if found else wait_s)
            if table.options.changes or len(found) >= rows or is_over:
                break
            time.sleep(WATCH_INTERVAL_S)
    except ActionRequired as error:
        raise ActionRequired(table_checks.explain(error, table)) from error
    sample.table, has_fed = table, _has_fed_relay(database, table.table)
    unrouted = set() if adoption.sink else _unrouted_kinds(database, sink, found.values())
    for one in found.values():
        if isinstance(one, SkippedJob):
            sample.unsent[one.reason].append(one.id)
        elif one.message.kind in unrouted and one.scope == "included":
            cause = f'no route sends their kind to "{sink}", or the shares of its routes leave a gap'
            sample.unsent[f"{cause}; correct the routes, and run relay apply"].append(one.id)
        else:
            sample.by_sink[sink].append(one._replace(may_be_relayed=has_fed))
    sample.not_checked["older_rows"] += f"; and rows beyond {MOST_BYTES >> 20} MiB in total"
    if table.options.where or adoption.kinds or adoption.queues:
        sample.not_checked["filtered"] = "whether anything will send the rows outside where, kinds or queues"
    if doubt := table.order_doubt:
        sample.not_checked["write_order"] = f"the order of other rows: {doubt}"
    return sample


def _read_adopted(
    conn: psycopg.Connection[Any],
    adoption: AdoptionSettings,
    table: Table,
    definition: Definition,
    rows: int,
    nth: int,
    *,
    is_narrow: bool,
) -> dict[str, SampleRow | SkippedJob]:
    """Return the sample of the `nth` snapshot by id. A narrow one has only the newest rows inside `where`."""
    given, names = table.options, dict(table.names())
    where = Expression(sql=given.where) if isinstance(given.where, str) else given.where
    # A `where` can select the adoption's rows, tell unsent rows from sent ones, or do both.
    has_sent_mark = not columns_of(where).isdisjoint(given.changes)
    terms = [] if where is None else filter_terms(definition, given, where) if has_sent_mark else [where]
    is_only_filter = has_sent_mark or bool(given.waiting or given.empty)
    names["included"] = AND.join([TRUE, *map(raw, terms)])
    names["eligible"] = AND.join([_sql("eligible", names), names["included"] if is_narrow else TRUE])
    names["event_type"] = TRUE if is_narrow else COMMA.join([names["kind"], names["queue"], *_type_columns(definition)])
    asked = {**table.values(), **adoption.filters, "rows": rows, "searched": SEARCHED_ROWS}
    picked = [Picked(*row) for row in conn.execute(_sql("pick", names), asked, prepare=False)]
    # The limit of bytes must not cut off the rare rows.
    places = _places(sorted(picked, key=lambda one: (not one.is_included, one.is_recent)))
    jobs = {job.id: job for job in read_jobs(conn, adoption, _sql("jobs", names), {**places, "bytes": MOST_BYTES})}
    metadata = read_metadata(conn, adoption, list(jobs), with_created_at=True)
    found: dict[str, SampleRow | SkippedJob] = {}
    message_ids = MessageIds(conn.info.dbname, table)
    for row in (one for one in picked if one.id in jobs):
        one = plan_move(message_ids, adoption, jobs[row.id], metadata.get(row.id, UNREAD), MOVE_ALL, None)
        if not isinstance(one, SkippedJob):
            created_us = round(datetime.fromisoformat(one.created_at).timestamp() * 1e6) if one.created_at else 0
            message = message_of(one.content, message_headers(adoption, one.job, one.content))
            found[row.id] = SampleRow(
                row.id,
                message._replace(message_id=one.message_id, created_us=created_us),
                Position((nth,), (row.rank,)),
                row.is_recent,
                row.is_waiting,
                "included" if row.is_included else "excluded" if is_only_filter else "unknown",
            )
        elif row.is_included:
            found[row.id] = one
    return found


def find_table(database: Database, name: str) -> tuple[str, str, bool]:
    """Return a table's schema and name, and whether its types could run their owner's code. Raises `UsageError`."""
    found = database.query(statement("adopt/comparison/samples/find_table"), {"name": name.replace('"', "")})
    if len(found) != 1:
        choice = f": choose {' or '.join(f'{schema}.{table}' for schema, table, _ in found)}" if found else ""
        raise UsageError(f'expected an adoption or one table, got "{name}"{choice}')
    return found[0]


def of_table(database: Database, name: str, columns: Sequence[str], rows: int) -> Sample:
    """Return a sample of a table's rows as the trigger `relay.accept_debezium` and the routes would write them.

    Args:
        columns: the trigger's arguments. Without any, those of the table's own trigger count, if it has one.

    Raises:
        UsageError: no table has this name, or several have.
        ActionRequired: the trigger refuses the rows, or converting them could run code of the table's owner.
    """
    schema, table, has_own_types = find_table(database, name)
    with database.transaction() as conn:
        conn.execute(statement("adopt/comparison/samples/isolate"), prepare=False)
        definition = read_definition(conn, (schema, table))
        if definition is None or definition.has_own_casts or has_own_types:
            raise ActionRequired(f"the types of {name} could run their owner's code with this role; use --pending")
        for (given,) in (
            ()
            if columns
            else conn.execute(statement("adopt/comparison/samples/arguments"), {"schema": schema, "table": table})
        ):
            columns = bytes(given).decode(conn.info.encoding).split("\0")[:-1]
        counters = find_counters(definition, TableOptions())
        has_order = bool(counters) or _is_append_only(conn, (schema, table), definition)
        types = [one.partition("=")[2].strip() for one in columns if re.search(r"(type|kind|by\.field)\s*=", one)]
        names = {
            **dict.fromkeys(("id", "eligible", "included"), TRUE),
            "jobs": identifier(schema, table),
            "waiting": Literal(False),
            "event_type": COMMA.join(_type_columns(definition, types)),
            "order": raw(counters[0]) if counters else _sql("oldest_first", {}),
        }
        try:
            asked = {"rows": rows, "searched": SEARCHED_ROWS}
            picked = [Picked(*row) for row in conn.execute(_sql("pick", names), asked, prepare=False)]
            messages = _converted(conn, (schema, table), columns, picked)
        except (psycopg.errors.UndefinedColumn, psycopg.errors.InvalidParameterValue) as error:
            cause = (error.diag.message_primary or "").partition(": ")[2]
            raise UsageError(f"{name}: {cause}; name its columns as in: --column aggregateid=COLUMN") from error
        except psycopg.errors.InsufficientPrivilege as error:
            needs = f"relay_worker, relay_writer, select on {name}, and temporary tables"
            raise ActionRequired(f"{error.diag.message_primary}: this command needs {needs}") from error
    sample, has_fed = _fill(_new_sample(rows), messages), _has_fed_relay(database, (schema, table))
    strict = {one for (one,) in database.query(statement("adopt/comparison/samples/strict_sinks"))}
    for sink, converted in sample.by_sink.items():
        waiting = {one.id for one in pending(database, sink, rows).by_sink[sink]}
        for nth, row in enumerate(converted):
            headers = dict(row.message.headers)
            source = picked[headers.pop("relay_nth") - 1]
            position = None if sink in strict or not has_order else _insert_position(source, has_counter=bool(counters))
            message = row.message._replace(headers=headers)
            converted[nth] = SampleRow(
                row.id, message, position, source.is_recent, row.id in waiting, may_be_relayed=has_fed
            )
    if sample.by_sink.keys() - strict:
        sample.not_checked["commit_order"] = COMMIT_ORDER
    return sample


def _is_append_only(conn: psycopg.Connection[Any], table: tuple[str, str], definition: Definition) -> bool:
    """Return whether rows seem to stay where they were inserted. An update moves a row, and a delete frees its slot."""
    # The statistics lag by some seconds, so a column that a poller would update also counts.
    has_mark = any(meaning_of_mark(name) or STATE.search(plain(name)) for name in definition.columns)
    ((has_changes,),) = conn.execute(
        statement("adopt/comparison/samples/has_changed_rows"), {"schema": table[0], "table": table[1]}
    )
    return not (has_mark or has_changes)


def _insert_position(row: Picked, *, has_counter: bool) -> Position:
    """Without a counter, a row counts as inserted later if both its transaction and its place in the page say so."""
    page, item = map(int, row.ctid.strip("()").split(","))
    return Position((), (row.rank,)) if has_counter else Position((row.relid, page), (row.rank, item))


def pending(database: Database, sink: str, rows: int) -> Sample:
    """Return the newest messages that wait in the outbox for a sink."""
    limits = {
        "older_rows": f"events other than the newest {rows:,} pending messages, including rare types",
        "commit_order": COMMIT_ORDER,
        "resend": "duplicates: cancel these messages before you resume the sink, or they are sent again",
    }
    messages = query_by_scan(database, statement("adopt/comparison/samples/pending"), {"sink": sink, "rows": rows})
    return _fill(Sample(not_checked=limits), messages)


def _converted(
    conn: psycopg.Connection[Any], table: tuple[str, str], columns: Sequence[str], picked: Sequence[Picked]
) -> list[tuple[Any, ...]]:
    """Return the messages that the trigger writes for these rows, and roll them back."""
    arguments = SQL(", ").join(map(Literal, columns))
    scratch = SQL(statement("adopt/comparison/samples/scratch_table")).format(
        table=Identifier(*table), arguments=arguments
    )
    with conn.transaction(force_rollback=True):
        conn.execute(scratch, prepare=False)
        ((after,),) = conn.execute(statement("adopt/comparison/samples/last_id"))
        conn.execute(_sql("convert", {"jobs": identifier(*table)}), _places(picked), prepare=False)
        for (problem,) in () if picked else conn.execute(statement("adopt/comparison/samples/wrong_columns")):
            cause = problem.partition(" has ")[2]
            raise UsageError(f"{table[1]}: the trigger has {cause}; name them as in: --column aggregateid=COLUMN")
        return scan(conn, statement("adopt/comparison/samples/converted"), {"after": after})


def _fill(sample: Sample, messages: Iterable[tuple[Any, ...]]) -> Sample:
    for nth, (sink, kind, key, payload, body, text, message_id, created_us) in enumerate(messages):
        headers = read_headers(text)
        row_id = str(headers.get("id", message_id))
        if sink == UNROUTED:
            sample.unsent["no route matches their kind; add one, and run relay apply"].append(row_id)
        else:
            data = None if payload is None else payload.encode()
            message = Message(0, kind, key, data, body, headers, message_id, 1, created_us)
            sample.by_sink[sink].append(SampleRow(row_id, message, Position((), (-nth,))))
    return sample
