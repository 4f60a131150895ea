"""Compares three things: the jobs that left the native table, the ledger of deliveries, and what the broker holds.

Relays keep running meanwhile, so the stages are read in the order in which a message passes them: moves, outbox,
ledger, broker. A message that has left one stage is then found in the next.

The data is joined in SQLite, in a temporary file. Joining millions of rows in PostgreSQL would put load on the
primary, and would hold a snapshot for a long time.
"""

import sqlite3
from collections.abc import Iterable, Iterator, Mapping
from contextlib import closing
from dataclasses import dataclass
from datetime import datetime
from itertools import chain, islice
from typing import Any, Final, Literal, NamedTuple

from relay.adopt.cutover import steps, stranded
from relay.basics.statements import statement
from relay.config.settings import SinkSettings
from relay.database.connection import Database, us_since_1970
from relay.database.decoding import time_of
from relay.errors import RelayError, UsageError
from sinks.base import SinkUnavailable
from sinks.receipts import Counting, Readable

PROBLEMS: Final = ("missing", "duplicated", "altered", "out_of_order", "never_sent")
TOTALS: Final = ("moved", "delivered", "waiting", "taken_back")
SKEW_MS: Final = 3_600_000
"""Reading a broker starts this many milliseconds before the first message was created, to allow for clock skew."""
COUNTERS_PER_READ: Final = 1000
"""The number of messages whose push counters are read from the broker at once."""
ROWS_PER_INSERT: Final = 128
"""Rows per insert into SQLite, whose older versions accept only 999 parameters."""

Method = Literal["read back", "counters", "acknowledgements"]
"""How the broker was checked: by reading its messages, by its push count for each, or not at all (ledger only)."""


class Discrepancy(NamedTuple):
    """A problem that `relay verify` found with one message, such as "missing". The field names are JSON keys.

    `id` is the message's numeric outbox id, and `native_id` its job's id in the native table.
    """

    problem: str
    id: int
    message_id: str | None
    native_id: str | None
    detail: str


@dataclass(frozen=True)
class VerifyReport:
    """The result of one run of `relay verify`."""

    since: datetime
    until: datetime
    method: Method
    counts: Mapping[str, int | None]
    """The count for each name in `TOTALS` and `PROBLEMS`; None if this sink cannot be checked for that problem."""
    findings: list[Discrepancy]
    """Examples of each problem, at most as many as the `limit` that `verify` was given."""
    reserved: int = 0
    """The number of jobs that are left in `relay.reserved_jobs`, whatever the period."""

    @property
    def clean(self) -> bool:
        return not self.reserved and not any(self.counts[problem] for problem in PROBLEMS)

    def summary(self) -> str:
        """Return the counts as two lines of text: totals, and problems."""
        count_texts = {name: "not checked" if count is None else f"{count:,}" for name, count in self.counts.items()}
        lines = (", ".join(f"{name}: {count_texts[name]}" for name in names) for names in (TOTALS, PROBLEMS))
        text = "\n".join(lines).replace("_", " ")
        if self.reserved:
            text += f", still reserved: {self.reserved:,}"
        return text

    def document(self) -> dict[str, Any]:
        window = {"from": self.since.isoformat(), "to": self.until.isoformat()}
        return {"clean": self.clean, **window, "method": self.method, **self.counts, "reserved": self.reserved}


def verify(
    database: Database,
    adoption: str,
    sink: SinkSettings,
    *,
    since: str | None = None,
    until: str | None = None,
    max_age: float = 60.0,
    limit: int = 20,
    moves_in_order: bool = True,
    logs_failure: bool = True,
) -> VerifyReport:
    """Compare the moved jobs with the ledger and the broker, and write the result to the cut-over's log.

    Args:
        since, until: the period, as times that PostgreSQL can parse; default: the whole cut-over.
        max_age: seconds that a due message may wait in the outbox before it counts as never sent.
        limit: the maximum number of messages to list for each problem.
        moves_in_order: False if jobs may leave their table out of insert order. The ledger only knows the order after
            the move, so `out_of_order` is then reported as not checked, unless a violation is found.
        logs_failure: False to write only a clean result to the log.

    Raises:
        RelayError: no cut-over runs, the broker cannot be read, or the temporary file cannot be written.
    """
    steps.running_state(database, adoption)
    params = {"adoption": adoption, "sink": sink.name, "since": since, "until": until, "max_age": max_age}
    ((start_us, end_us, _, ledger),) = database.query(statement("adopt/cutover/verify/window"), params)
    if start_us >= end_us:
        times = f"from {time_of(start_us):%FT%TZ} to {time_of(end_us):%FT%TZ}"
        raise UsageError(f"expected --from before --to, and both within the cut-over, got {times}")
    try:
        with closing(sqlite3.connect("")) as scratch:
            scratch.executescript(statement("adopt/cutover/verify/scratch_tables"))
            _read_database(database, scratch, params, start_us, end_us)
            method, checked_problems = _compare_with_broker(scratch, sink, ledger)
            scratch.execute(statement("adopt/cutover/verify/scratch_unsent"))
            raw_counts = dict(scratch.execute(statement("adopt/cutover/verify/scratch_counts")))
            findings = [
                Discrepancy(*row)
                for problem in PROBLEMS
                for row in scratch.execute(
                    statement("adopt/cutover/verify/scratch_findings"), {"problem": problem, "limit": limit}
                )
            ]
    except SinkUnavailable as error:
        raise RelayError(f'nothing was verified, as sink "{sink.name}" cannot be read: {error.reason}') from error
    except sqlite3.OperationalError as error:
        raise RelayError(f"nothing was verified: {error}; set TMPDIR to a folder with free space") from error
    measured_names = {*TOTALS, *checked_problems, "never_sent"}
    if not (moves_in_order or raw_counts.get("out_of_order")):
        measured_names.discard("out_of_order")
    counts = {name: raw_counts.get(name, 0) if name in measured_names else None for name in (*TOTALS, *PROBLEMS)}
    report = VerifyReport(
        time_of(start_us), time_of(end_us), method, counts, findings, stranded.count_still_reserved(database, adoption)
    )
    if report.clean or logs_failure:
        with database.transaction() as conn:
            steps.log(conn, adoption, "verify", report.document())
    return report


def _read_database(
    database: Database, scratch: sqlite3.Connection, params: dict[str, Any], start_us: int, end_us: int
) -> None:
    for page in _pages(database, "moves", {**params, "back": False}, start_us, end_us):
        _insert(
            scratch, "moved", (pair for _, _, ids, native_ids in page for pair in zip(ids, native_ids, strict=True))
        )
    with database.transaction() as conn:
        _insert(
            scratch,
            "undelivered",
            conn.cursor().stream(statement("adopt/cutover/verify/undelivered"), {**params, "until": time_of(end_us)}),
        )
    ((_, _, now, _),) = database.query(statement("adopt/cutover/verify/window"), params)
    for page in _pages(database, "moves", {**params, "back": True}, start_us, now):
        _insert(scratch, "taken_back", ((outbox_id,) for _, _, ids, _ in page for outbox_id in ids))
    for page in _pages(database, "ledger", params, start_us, now):
        _insert(scratch, "delivered", (row[1:-1] for row in page if row[0] <= end_us and row[-1]))
        _insert(scratch, "delivered_otherwise", (row[1:2] for row in page if row[0] > end_us or not row[-1]))


def _pages(
    database: Database, name: str, params: dict[str, Any], start_us: int, end_us: int
) -> Iterator[list[tuple[Any, ...]]]:
    """Yield, in pages, the rows of the statement `name` in `verify.sql` from `start_us` to `end_us`.

    Both are µs since 1970. Each row must begin with its time and id, from which the next page continues.
    """
    after_us = start_us
    after_id = 0
    params = {**params, "until": time_of(end_us)}
    while page := database.query(
        statement(f"adopt/cutover/verify/{name}"), {**params, "at": time_of(after_us), "after": after_id}
    ):
        yield page
        after_us, after_id = page[-1][:2]


def _compare_with_broker(scratch: sqlite3.Connection, settings: SinkSettings, ledger: str) -> tuple[Method, list[str]]:
    """Compare the deliveries in the SQLite database `scratch` with the broker, and add discrepancies to `scratch`.

    Returns the method that the sink supports, and the problems that it can detect. `ledger` is the name under which the
    broker counts this cut-over's pushes.
    """
    with closing(settings.sink_class(settings.config)) as sink:
        if isinstance(sink, Readable):
            _read_back(scratch, sink)
            checked_problems = ["missing", "duplicated", "altered"]
            if settings.ordered:
                scratch.execute(statement("adopt/cutover/verify/scratch_order"))
                checked_problems.append("out_of_order")
            return "read back", checked_problems
        if isinstance(sink, Counting):
            _insert(scratch, "findings", _push_count_findings(scratch, sink, ledger))
            return "counters", ["missing", "duplicated"]
    return "acknowledgements", []


def _read_back(scratch: sqlite3.Connection, sink: Readable) -> None:
    for destination, created_at in scratch.execute(statement("adopt/cutover/verify/scratch_destinations")).fetchall():
        copies = sink.read_back(destination, us_since_1970(created_at) // 1000 - SKEW_MS)
        _insert(scratch, "stored", ((destination, *copy) for copy in copies))
    scratch.executescript(statement("adopt/cutover/verify/scratch_compare"))


def _push_count_findings(scratch: sqlite3.Connection, sink: Counting, ledger: str) -> Iterator[tuple[Any, ...]]:
    delivered = scratch.execute(statement("adopt/cutover/verify/scratch_delivered"))
    while page := delivered.fetchmany(COUNTERS_PER_READ):
        counts = sink.pushes(ledger, [row[0] for row in page])
        for (outbox_id, message_id, destination, position), pushes in zip(page, counts, strict=True):
            if pushes != 1:
                detail = f"{destination}, job {position}: the broker counts {pushes} pushes"
                problem = "duplicated" if pushes else "missing"
                yield problem, outbox_id, message_id, detail


def _insert(scratch: sqlite3.Connection, table: str, rows: Iterable[tuple[Any, ...]]) -> None:
    rows = iter(rows)
    while part := list(islice(rows, ROWS_PER_INSERT)):
        row = f"({', '.join('?' * len(part[0]))})"
        insert = statement("adopt/cutover/verify/scratch_insert").format(table=table, rows=", ".join([row] * len(part)))
        scratch.execute(insert, list(chain.from_iterable(part)))
