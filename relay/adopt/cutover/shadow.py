"""Shadow copies: a trigger saves each new native job, and a relay sends a marked copy. The job stays in its table.

A trigger is needed because native workers finish and delete most jobs before a polling relay could see them.
"""

import sys
from typing import Any
from uuid import uuid4

import psycopg
from psycopg import errors as pg
from psycopg.sql import SQL, Composed, Identifier, Literal

from relay.adopt.cutover import producers, steps
from relay.adopt.jobs import Job
from relay.adopt.polling.conversion import Move, MoveMode, content_of
from relay.adopt.polling.reading import SkippedJob, read_jobs
from relay.adopt.polling.transfer import JOB_ERRORS, Batch, Transfer
from relay.basics.statements import statement
from relay.config.adoptions import AdoptionSettings, CutoverSettings
from relay.database.bisection import bisect_batch
from relay.database.connection import Database
from relay.database.locks import NoticeCallback, retry_for_locks
from relay.errors import ActionRequired
from sinks.base import SHADOW


def trigger_name(adoption: AdoptionSettings) -> str:
    return f"relay_shadow_{adoption.name}"


def trigger_statement(adoption: AdoptionSettings, verb: str) -> Composed:
    """Return the DDL that creates or drops the shadow trigger. `verb` is "create" or "drop"."""
    names = {"trigger": Identifier(trigger_name(adoption)), "jobs": Identifier(*adoption.adapter.table)}
    return SQL(statement(f"adopt/cutover/shadow/{verb}")).format(**names, adoption=Literal(adoption.name))


def copy(conn: psycopg.Connection[Any], adoption: AdoptionSettings, limit: int, mode: MoveMode) -> Batch:
    """Write shadow copies of up to `limit` jobs to the outbox, in the open transaction of `conn`.

    The jobs are those that the shadow trigger saved in `relay.shadow_jobs`. They are deleted there, and counted in
    `Batch.copied`, even if they get no copy because they are untranslatable or unrouted.

    Raises:
        psycopg.Error: the caller must roll the transaction back.
    """
    params = {"adoption": adoption.name, "limit": limit, "bytes": adoption.batch_bytes}
    row_ids = [row_id for (row_id,) in conn.execute(statement("adopt/cutover/shadow/lock"), params)]
    if not row_ids:
        return Batch()
    shadow_header = {SHADOW: (adoption.cutover or CutoverSettings()).shadow}
    copies = []
    for job in _read_saved_jobs(conn, adoption, row_ids):
        content = content_of(adoption, job)
        if not isinstance(content, SkippedJob):
            # The copy gets a random message id, so that a broker does not drop the real job as its duplicate.
            copies.append(
                Move(
                    job._replace(run_at=None),
                    content._replace(headers={**content.headers, **shadow_header}),
                    uuid4().hex,
                )
            )
    Transfer(adoption).write(conn, copies, mode)
    conn.execute(statement("adopt/cutover/shadow/delete"), {**params, "copies": row_ids})
    return Batch(copied=len(row_ids))


def _read_saved_jobs(conn: psycopg.Connection[Any], adoption: AdoptionSettings, row_ids: list[int]) -> list[Job]:
    """Read the rows of `relay.shadow_jobs` with the ids `row_ids` as jobs.

    Invalid rows are left out, such as forged rows, or rows that were saved before the table got a new column.
    """
    library = adoption.adapter
    sample_query = library.statement(
        "sample", jobs=SQL(statement("adopt/cutover/shadow/rows")).format(**library.names())
    )

    def read(part: list[int]) -> list[Job]:
        params = {"adoption": adoption.name, "copies": part, "copying": True, "limit": len(part), "bytes": sys.maxsize}
        with conn.transaction():
            return [job for job in read_jobs(conn, adoption, sample_query, params) if isinstance(job, Job) and job.id]

    parts = bisect_batch(
        row_ids, read, lambda error: isinstance(error, (*JOB_ERRORS, psycopg.errors.SyntaxError))
    ).results
    return [job for part in parts for job in part]


def turn_on(database: Database, adoption: AdoptionSettings, on_notice: NoticeCallback) -> None:
    """Start shadow copies: create the trigger, so that each job inserted from now on gets a copy.

    Raises:
        ActionRequired: the share is above 0, or this role may not create the trigger.
    """
    params = _params(adoption)

    def work() -> None:
        with steps.running(database, adoption.name) as (conn, state):
            if state.share:
                raise ActionRequired(
                    f"expected a rollout percentage of 0 for shadow copies, got {state.share}; "
                    f"run: relay cutover pause {adoption.name}"
                )
            if not has_trigger(database, adoption):
                _alter_trigger(database, adoption, "create")
            conn.execute(statement("adopt/cutover/shadow/set"), {**params, "shadow": True})
            steps.log(conn, adoption.name, "shadow", {})

    retry_for_locks(work, database, on_notice)


def missing_grants(database: Database, adoption: AdoptionSettings) -> list[str]:
    """Return a warning for each role whose jobs get no shadow copy."""
    # A role that may write to `relay.shadow_jobs` could forge a copy with any values. So that grant is offered only to
    # roles that may already insert into every column of the native table.
    with database.transaction() as conn:
        return [
            privileges.warning("copy")
            for privileges in producers.roles_missing_privileges(conn, adoption.adapter, ["shadow_jobs"], ["insert"])
        ]


def turn_off(database: Database, adoption: AdoptionSettings, on_notice: NoticeCallback) -> int:
    """Stop shadow copies, and drop the trigger. Returns the number of waiting or dead copies that were discarded.

    Raises:
        ActionRequired: this role may not drop the trigger. Copying has stopped nevertheless.
    """
    params = _params(adoption)
    with steps.running(database, adoption.name) as (conn, _):
        conn.execute(statement("adopt/cutover/shadow/set"), {**params, "shadow": False})
        discarded = sum(count for (count,) in conn.execute(statement("adopt/cutover/shadow/discard"), params))
        steps.log(conn, adoption.name, "shadow off", {"discarded": discarded})
    database.run(statement("adopt/cutover/rollback/release_keys"), params)
    if has_trigger(database, adoption):
        retry_for_locks(lambda: _alter_trigger(database, adoption, "drop"), database, on_notice)
    return discarded


def has_trigger(database: Database, adoption: AdoptionSettings) -> bool:
    """Return whether the native table has the adoption's shadow trigger."""
    return bool(database.query(statement("adopt/cutover/shadow/exists"), _params(adoption))[0][0])


def _alter_trigger(database: Database, adoption: AdoptionSettings, verb: str) -> None:
    change = trigger_statement(adoption, verb)
    with database.transaction() as conn:
        conn.execute(statement("admin/apply/begin"))
        try:
            if verb == "drop":
                lock = SQL(statement("adopt/cutover/shadow/lock_for_drop"))
                conn.execute(lock.format(jobs=Identifier(*adoption.adapter.table)))
            conn.execute(change)
        except pg.InsufficientPrivilege:
            raise ActionRequired(
                f"this role may not {verb} the trigger for shadow copies. Run this as the owner of the table, who must "
                f"be allowed to execute relay.shadow_job, and then this command again: {change.as_string(conn).strip()}"
            ) from None


def _params(adoption: AdoptionSettings) -> dict[str, str]:
    schema, table = adoption.adapter.table
    shadow_params = {"adoption": adoption.name, "sink": adoption.sink or "", "trigger": trigger_name(adoption)}
    return {"schema": schema, "table": table, **shadow_params}
