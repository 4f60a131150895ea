"""Finds the rows that `relay erase` cannot delete, and that would become messages after it.

A row may move at any time, so the caller must select the outbox's messages only after these searches.
"""

import json
import time
from collections.abc import Iterator
from dataclasses import dataclass, field
from fnmatch import fnmatchcase
from typing import Any, Final
from uuid import UUID

import psycopg

from relay.admin.erase_search import Selection
from relay.admin.source_tables import configured_adoptions, tables_with_copies
from relay.adopt.inventory.examples import sampled_job
from relay.adopt.jobs import Content, Job
from relay.adopt.libraries import table_checks
from relay.adopt.libraries.table_locks import begin_reading
from relay.adopt.polling.conversion import content_of, message_headers
from relay.adopt.polling.rows import UNREAD, MessageIds, read_metadata
from relay.adopt.polling.skipped import sampled
from relay.basics.statements import statement
from relay.config.adoptions import AdoptionSettings
from relay.config.sources import Sources
from relay.database.connection import Database
from relay.errors import RelayError
from relay.telemetry.source_tables import read_adopted

POLL_INTERVAL_S: Final = 0.25


@dataclass(slots=True)
class Unmoved:
    """The rows outside the outbox that match, or may."""

    rows: dict[str, list[str]] = field(default_factory=dict)
    """The ids of the matching rows that wait, by table."""
    unsearched: dict[str, str] = field(default_factory=dict)
    """The reason why a table's waiting rows could not be searched, by table."""
    reserved: int = 0
    """The number of jobs that cut-overs have reserved or saved for shadow copies. They are not searched."""

    def __bool__(self) -> bool:
        return bool(self.rows or self.unsearched or self.reserved)


def find_unmoved(database: Database, sources: Sources, selection: Selection, *, wait: float) -> Unmoved:
    """Search the waiting rows of the adopted tables. Raises as `Database.query` does.

    Args:
        wait: the seconds to wait for relays to take the reserved jobs.
    """
    # Reserved jobs come first, because they may return to their table.
    result = Unmoved(reserved=_await_reserved_jobs(database, wait))
    existing_tables = tables_with_copies(database, sources)
    adoptions, _ = configured_adoptions(sources)
    for adoption in adoptions:
        table = ".".join(adoption.adapter.table)
        if table not in existing_tables or not _may_feed(adoption.sink, selection):
            continue
        try:
            with database.transaction() as conn:
                ids = list(_matching_ids(conn, adoption, selection))
        except RelayError as error:
            result.unsearched[table] = table_checks.explain(error, adoption.adapter)
        else:
            if ids:
                result.rows.setdefault(table, []).extend(ids)
    names = {adoption.name for adoption in adoptions}
    for watched in read_adopted(database):
        if watched.adoption not in names and watched.backlog and _may_feed(watched.sink, selection):
            result.unsearched[watched.name] = f"this configuration has no valid [adopt.{watched.adoption}]"
    return result


def _await_reserved_jobs(database: Database, wait: float) -> int:
    """Wait until the jobs that are reserved now have left. Return the number that is left after `wait` seconds."""
    give_up_at = time.monotonic() + wait
    ((began, last_shadow_job),) = database.query(statement("admin/erase/begin_reserved"))
    while True:
        ((left,),) = database.query(statement("admin/erase/reserved"), {"began": began, "last": last_shadow_job})
        if not left or time.monotonic() >= give_up_at:
            return int(left)
        time.sleep(POLL_INTERVAL_S)


def _may_feed(sink: str | None, selection: Selection) -> bool:
    return sink is None or selection.sink in (None, sink)


def _matching_ids(conn: psycopg.Connection[Any], adoption: AdoptionSettings, selection: Selection) -> Iterator[str]:
    begin_reading(conn, adoption.adapter)
    table_checks.check(conn, adoption, thorough=False)
    for page in sampled(conn, adoption, None):
        jobs = [job for job in map(_readable_job, page) if _matches(adoption, job, selection)]
        if selection.message_ids is None:
            yield from (job.id for job in jobs)
            continue
        message_ids = MessageIds(conn.info.dbname, adoption.adapter)
        metadata = read_metadata(conn, adoption, [job.id for job in jobs])
        for job in jobs:
            if UUID(message_ids.hex_of(job, metadata.get(job.id, UNREAD))) in selection.message_ids:
                yield job.id


def _readable_job(row: dict[str, Any]) -> Job:
    """Return a row's job. A row without a body or with invalid headers may become a dead message, so it counts too."""
    job = sampled_job(row | {"body": row["body"] or b""})
    if isinstance(job, Job):
        return job
    return job.remains or Job(job.id, None, job.kind, b"", job.key, None, 0, None, None, {})


def _matches(adoption: AdoptionSettings, job: Job, selection: Selection) -> bool:
    """Return whether a job's message would have the selected kind, key and header, as `relay.matches` decides."""
    content = content_of(adoption, job)
    if not isinstance(content, Content):
        content = Content(job.kind, None, key=job.key)
    if selection.kind is not None and not fnmatchcase(content.kind, selection.kind.replace("[", "[[]")):
        return False
    if selection.key not in (None, content.key):
        return False
    if selection.header is None:
        return True
    headers = message_headers(adoption, job, content)
    values = map(json.loads, selection.header_values or ())
    return selection.header in headers and headers[selection.header] in values
