"""Samples a table's rows for `relay compare`, and converts them to messages. Nothing is committed."""

import re
import time
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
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
from relay.adopt.libraries.table_locks import begin_reading
from relay.adopt.library import identifier
from relay.adopt.polling.conversion import MOVE_ALL, message_headers, plan_move
from relay.adopt.polling.limits import message_of
from relay.adopt.polling.reading import SkippedJob, jobs_of, read_rows, with_byte_limit
from relay.adopt.polling.rows import UNREAD, MessageIds, read_metadata
from relay.basics.statements import statement
from relay.config.adoptions import AdoptionSettings
from relay.config.settings import UNROUTED
from relay.database.connection import Database
from relay.database.scans import query_by_scan, scan, snapshot
from relay.errors import ActionRequired, SchemaMismatch, UsageError
from sinks.base import Message, read_headers
from sinks.contract.takeover import Position, SampleRow

MAX_BYTES: Final = 256 * 2**20
"""The maximum total size of the bodies in an adoption's sample."""
SEARCHED_ROWS: Final = 500_000
"""The number of newest rows that are searched for rare event types."""
TYPE_COLUMN: Final = re.compile(r"(?i).*(type|topic|kind|destination|channel)(_?name)?|event|(event_?)?name")
"""Matches the columns that a producer may route by, even if our configuration does not use them."""
COMMIT_ORDER: Final = "whether a key's writers always commit in insert order: see relay docs guides/compare.md#order"
WATCH_S: Final = 10.0
WATCH_INTERVAL_S: Final = 0.05
"""Seconds between reads of a table whose sent rows are deleted.

The reads end after `WATCH_S`, unless the table has not had any row by then.
"""


class PickedRow(NamedTuple):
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
        if self.table is None:
            return
        for rows in self.by_sink.values():
            if ids := [row.id for row in rows if row.is_waiting]:
                with database.transaction() as conn:
                    begin_reading(conn, self.table)
                    query = _sql("still_waiting", self.table.names())
                    waiting_ids = {row_id for (row_id,) in conn.execute(query, {**self.table.values(), "ids": ids})}
                rows[:] = [row._replace(is_waiting=row.id in waiting_ids) for row in rows]


def _sql(name: str, names: Mapping[str, Composable]) -> Composed:
    return SQL(statement(f"adopt/comparison/samples/{name}")).format(**names)


def _type_columns(definition: Definition, configured_names: Sequence[str] = ()) -> list[Composable]:
    return [raw(name) for name in definition.columns if name in configured_names or TYPE_COLUMN.fullmatch(name)]


def _location_params(picked_rows: Sequence[PickedRow]) -> dict[str, Any]:
    return {"relids": [row.relid for row in picked_rows], "places": [row.ctid for row in picked_rows]}


def _has_fed_relay(database: Database, table: tuple[str, str]) -> bool:
    params = {"schema": table[0], "table": table[1]}
    with suppress(SchemaMismatch):  # `relay init` compares before it installs the schema.
        return database.query(statement("adopt/comparison/samples/has_fed_relay"), params) == [(True,)]
    return False


def _unrouted_kinds(database: Database, sink: str, rows: Iterable[SampleRow | SkippedJob]) -> set[str]:
    params = {"sink": sink, "kinds": list({row.message.kind for row in rows if isinstance(row, SampleRow)})}
    return {kind for (kind,) in database.query(statement("adopt/comparison/samples/unrouted_kinds"), params)}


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
    table = adoption.adapter
    sample = _new_sample(rows)
    started_at = time.monotonic()
    rows_by_id: dict[str, SampleRow | SkippedJob] = {}
    try:
        with database.transaction() as conn:
            conn.execute(statement("adopt/inventory/report/begin"))
            table_checks.check(conn, adoption, thorough=False)
        if not (isinstance(table, Table) and table.definition and table.definition.is_table):
            raise UsageError(f'expected the adoption of a custom table, got "{adoption.name}"')
        for snapshot_index in count():
            with snapshot(database) as conn:
                begin_reading(conn, table)
                read = partial(_read_adopted_rows, conn, adoption, table, table.definition, rows, snapshot_index)
                try:
                    with conn.transaction():
                        newer_rows = read(is_narrow=False)
                except psycopg.DataError:
                    # The configured SQL may fail for rows that the relay never reads, so retry without those rows.
                    sample.not_checked["rare_types"] = "rare types and rows outside where, for which your SQL fails"
                    newer_rows = read(is_narrow=True)
            rows_by_id = newer_rows | {row_id: row for row_id, row in rows_by_id.items() if row_id not in newer_rows}
            time_limit_s = min(wait_s, WATCH_S) if rows_by_id else wait_s
            is_over = time.monotonic() - started_at >= time_limit_s
            if table.options.changes or len(rows_by_id) >= rows or is_over:
                break
            time.sleep(WATCH_INTERVAL_S)
    except ActionRequired as error:
        raise ActionRequired(table_checks.explain(error, table)) from error
    sample.table = table
    has_fed_relay = _has_fed_relay(database, table.table)
    unrouted_kinds = set() if adoption.sink else _unrouted_kinds(database, sink, rows_by_id.values())
    for row in rows_by_id.values():
        if isinstance(row, SkippedJob):
            sample.unsent[row.reason].append(row.id)
        elif row.message.kind in unrouted_kinds and row.scope == "included":
            cause = f'no route sends their kind to "{sink}", or the shares of its routes leave a gap'
            sample.unsent[f"{cause}; correct the routes, and run relay apply"].append(row.id)
        else:
            sample.by_sink[sink].append(row._replace(may_be_relayed=has_fed_relay))
    sample.not_checked["older_rows"] += f"; and rows beyond {MAX_BYTES >> 20} MiB in total"
    if table.options.where or adoption.kinds or adoption.queues:
        sample.not_checked["filtered"] = "whether anything will send the rows outside where, kinds or queues"
    if order_warning := table.order_caveat:
        sample.not_checked["write_order"] = f"the order of other rows: {order_warning}"
    return sample


def _read_adopted_rows(
    conn: psycopg.Connection[Any],
    adoption: AdoptionSettings,
    table: Table,
    definition: Definition,
    rows: int,
    snapshot_index: int,
    *,
    is_narrow: bool,
) -> dict[str, SampleRow | SkippedJob]:
    """Return the sampled rows of one snapshot by id. With `is_narrow`, read only the newest rows that match `where`."""
    options = table.options
    names = dict(table.names())
    where = Expression(sql=options.where) if isinstance(options.where, str) else options.where
    # A `where` can select the adoption's rows, tell unsent rows from sent ones, or do both.
    has_sent_mark = not columns_of(where).isdisjoint(options.changes)
    terms = []
    if where is not None:
        terms = filter_terms(definition, options, where) if has_sent_mark else [where]
    is_only_filter = has_sent_mark or bool(options.waiting or options.empty)
    scope_outside_filter: Final = "excluded" if is_only_filter else "unknown"
    names["included"] = AND.join([TRUE, *map(raw, terms)])
    names["eligible"] = AND.join([_sql("eligible", names), names["included"] if is_narrow else TRUE])
    names["event_type"] = TRUE if is_narrow else COMMA.join([names["kind"], names["queue"], *_type_columns(definition)])
    params = {**table.values(), **adoption.filters, "rows": rows, "searched": SEARCHED_ROWS}
    picked_rows = [PickedRow(*row) for row in conn.execute(_sql("pick", names), params, prepare=False)]
    # Rows of rare event types go first, so that the byte limit does not cut them off.
    locations = _location_params(
        sorted(picked_rows, key=lambda picked_row: (not picked_row.is_included, picked_row.is_recent))
    )
    query = with_byte_limit(_sql("jobs", names), has_head_starts=False)
    jobs = {
        job.id: job for job in jobs_of(adoption, read_rows(conn, adoption, query, {**locations, "bytes": MAX_BYTES}))
    }
    metadata = read_metadata(conn, adoption, list(jobs), with_created_at=True)
    rows_by_id: dict[str, SampleRow | SkippedJob] = {}
    message_ids = MessageIds(conn.info.dbname, table)
    for row in (picked_row for picked_row in picked_rows if picked_row.id in jobs):
        move = plan_move(message_ids, adoption, jobs[row.id], metadata.get(row.id, UNREAD), MOVE_ALL, None)
        if not isinstance(move, SkippedJob):
            created_us = round(datetime.fromisoformat(move.created_at).timestamp() * 1e6) if move.created_at else 0
            message = message_of(move.content, message_headers(adoption, move.job, move.content))
            rows_by_id[row.id] = SampleRow(
                row.id,
                message._replace(message_id=move.message_id, created_us=created_us),
                Position((snapshot_index,), (row.rank,)),
                row.is_recent,
                row.is_waiting,
                "included" if row.is_included else scope_outside_filter,
            )
        elif row.is_included:
            rows_by_id[row.id] = move
    return rows_by_id


def find_table(database: Database, name: str) -> tuple[str, str, bool]:
    """Return a table's schema and name, and whether its types could run their owner's code. Raises `UsageError`."""
    tables = database.query(statement("adopt/comparison/samples/find_table"), {"name": name.replace('"', "")})
    if len(tables) != 1:
        hint = f": choose {' or '.join(f'{schema}.{table}' for schema, table, _ in tables)}" if tables else ""
        raise UsageError(f'expected an adoption or one table, got "{name}"{hint}')
    return tables[0]


def of_table(database: Database, name: str, columns: Sequence[str], rows: int) -> Sample:
    """Return a sample of a table's rows as the trigger `relay.accept_debezium` and the routes would write them.

    Args:
        columns: the trigger's arguments. If empty, the arguments of the table's installed trigger are used, if any.

    Raises:
        UsageError: no table has this name, or several have.
        ActionRequired: the trigger refuses the rows, or converting them could run code of the table's owner.
    """
    schema, table, has_custom_types = find_table(database, name)
    with database.transaction() as conn:
        conn.execute(statement("adopt/comparison/samples/isolate"), prepare=False)
        definition = read_definition(conn, (schema, table))
        if definition is None or definition.has_custom_casts or has_custom_types:
            raise ActionRequired(f"the types of {name} could run their owner's code with this role; use --pending")
        if not columns:
            location = {"schema": schema, "table": table}
            for raw_arguments, unnamed_headers in conn.execute(
                statement("adopt/comparison/samples/arguments"), location
            ):
                columns = bytes(raw_arguments).decode(conn.info.encoding).split("\0")[:-1]
                if not any(re.match(r" *header *=", argument) for argument in columns):
                    columns = [*columns, *(f"header={column}" for column in unnamed_headers or ())]
        counters = find_counters(definition, TableOptions(done="delete"))
        has_order = bool(counters) or _is_append_only(conn, (schema, table), definition)
        types = [
            argument.partition("=")[2].strip()
            for argument in columns
            if re.search(r"(type|kind|by\.field)\s*=", argument)
        ]
        names = {
            **dict.fromkeys(("id", "eligible", "included"), TRUE),
            "jobs": identifier(schema, table),
            "waiting": Literal(False),
            "event_type": COMMA.join(_type_columns(definition, types)),
            "order": raw(counters[0]) if counters else _sql("oldest_first", {}),
        }
        try:
            params = {"rows": rows, "searched": SEARCHED_ROWS}
            picked_rows = [PickedRow(*row) for row in conn.execute(_sql("pick", names), params, prepare=False)]
            messages = _convert_with_trigger(conn, (schema, table), columns, picked_rows)
        except (psycopg.errors.UndefinedColumn, psycopg.errors.InvalidParameterValue) as error:
            cause = (error.diag.message_primary or "").partition(": ")[2]
            raise UsageError(f"{name}: {cause}; name its columns as in: --column aggregateid=COLUMN") from error
        except psycopg.errors.InsufficientPrivilege as error:
            privileges = f"relay_worker, relay_writer, select on {name}, and temporary tables"
            raise ActionRequired(f"{error.diag.message_primary}: this command needs {privileges}") from error
    sample = _add_messages(_new_sample(rows), messages)
    has_fed_relay = _has_fed_relay(database, (schema, table))
    strict_sinks = {sink_name for (sink_name,) in database.query(statement("adopt/comparison/samples/strict_sinks"))}
    for sink, sink_rows in sample.by_sink.items():
        waiting_ids = {pending_row.id for pending_row in pending(database, sink, rows).by_sink[sink]}
        for index, row in enumerate(sink_rows):
            headers = dict(row.message.headers)
            source = picked_rows[headers.pop("relay_nth") - 1]
            position = None
            if has_order and sink not in strict_sinks:
                position = _insert_position(source, has_counter=bool(counters))
            message = row.message._replace(headers=headers)
            sink_rows[index] = SampleRow(
                row.id, message, position, source.is_recent, row.id in waiting_ids, may_be_relayed=has_fed_relay
            )
    if sample.by_sink.keys() - strict_sinks:
        sample.not_checked["commit_order"] = COMMIT_ORDER
    return sample


def _is_append_only(conn: psycopg.Connection[Any], table: tuple[str, str], definition: Definition) -> bool:
    """Return whether rows seem to stay where they were inserted. An update moves a row, and a delete frees its slot."""
    # The statistics lag by some seconds. So a column that a poller would update also counts as a sign of updates.
    has_mark = any(meaning_of_mark(name) or STATE.search(plain(name)) for name in definition.columns)
    ((has_changes,),) = conn.execute(
        statement("adopt/comparison/samples/has_changed_rows"), {"schema": table[0], "table": table[1]}
    )
    return not (has_mark or has_changes)


def _insert_position(row: PickedRow, *, has_counter: bool) -> Position:
    """Return a row's position in the insert order.

    Without a counter column, only rows on the same page are comparable. A row then counts as later if both its
    transaction and its offset in the page are later.
    """
    page, offset = map(int, row.ctid.strip("()").split(","))
    return Position((), (row.rank,)) if has_counter else Position((row.relid, page), (row.rank, offset))


def pending(database: Database, sink: str, rows: int) -> Sample:
    """Return the newest messages that wait in the outbox for a sink."""
    limits = {
        "older_rows": f"events other than the newest {rows:,} pending messages, including rare types",
        "commit_order": COMMIT_ORDER,
        "resend": "duplicates: cancel these messages before you resume the sink, or they are sent again",
    }
    messages = query_by_scan(database, statement("adopt/comparison/samples/pending"), {"sink": sink, "rows": rows})
    return _add_messages(Sample(not_checked=limits), messages)


def _convert_with_trigger(
    conn: psycopg.Connection[Any], table: tuple[str, str], columns: Sequence[str], picked_rows: Sequence[PickedRow]
) -> list[tuple[Any, ...]]:
    """Return the messages that the trigger writes for these rows, and roll them back."""
    arguments = SQL(", ").join(map(Literal, [*columns, "header=relay_nth"]))
    create_scratch = SQL(statement("adopt/comparison/samples/scratch_table")).format(
        table=Identifier(*table), arguments=arguments
    )
    with conn.transaction(force_rollback=True):
        conn.execute(create_scratch, prepare=False)
        ((last_id,),) = conn.execute(statement("adopt/comparison/samples/last_id"))
        conn.execute(_sql("convert", {"jobs": identifier(*table)}), _location_params(picked_rows), prepare=False)
        if not picked_rows:
            for (problem,) in conn.execute(statement("adopt/comparison/samples/wrong_columns")):
                cause = problem.partition(" has ")[2]
                raise UsageError(f"{table[1]}: the trigger has {cause}; name them as in: --column aggregateid=COLUMN")
        return scan(conn, statement("adopt/comparison/samples/converted"), {"after": last_id})


def _add_messages(sample: Sample, messages: Iterable[tuple[Any, ...]]) -> Sample:
    for index, (sink, kind, key, payload, body, headers_json, message_id, created_us) in enumerate(messages):
        headers = read_headers(headers_json)
        row_id = str(headers.get("id", message_id))
        if sink == UNROUTED:
            sample.unsent["no route matches their kind; add one, and run relay apply"].append(row_id)
        else:
            data = None if payload is None else payload.encode()
            message = Message(0, kind, key, data, body, headers, message_id, 1, created_us)
            sample.by_sink[sink].append(SampleRow(row_id, message, Position((), (-index,))))
    return sample
