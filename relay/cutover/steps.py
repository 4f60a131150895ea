"""The steps of a cut-over, each in one transaction with its line in `relay.cutover_log`."""

from __future__ import annotations

import getpass
import os
import socket
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from datetime import datetime
from typing import Any, NamedTuple

import psycopg
from psycopg.types.json import Jsonb

from relay.config.adoptions import AdoptionSettings
from relay.database.connection import Database
from relay.database.unreadable import time_of
from relay.errors import ActionRequired
from relay.statements import statement


class State(NamedTuple):
    """Where a cut-over stands."""

    share: int
    """Percentage of the jobs that relays take."""
    started_at: datetime
    changed_at: datetime
    """When it got this share."""
    finished_at: datetime | None


def read_state(database: Database, adoption: str) -> State | None:
    """None where none was ever started."""
    found = database.query(statement("cutover/state"), {"adoption": adoption})
    if not found:
        return None
    ((share, started, changed, finished),) = found
    return State(share, time_of(started), time_of(changed), None if finished is None else time_of(finished))


def start(database: Database, adoption: AdoptionSettings) -> None:
    """Begin with a share of 0: relays take no more jobs, and native workers run them all.

    Raises:
        ActionRequired: it runs already, or this role could not put jobs back.
    """
    schema, table = adoption.at.table
    with _locked(database, adoption.name) as conn:
        lacking = [right for (right,) in conn.execute(statement("cutover/rights"), {"schema": schema, "table": table})]
        if lacking:
            raise ActionRequired(
                f"expected the rights to put jobs back into {schema}.{table}, which a rollback does, got none to "
                f"{', '.join(lacking)}; as its owner: grant {', '.join(lacking)} on {schema}.{table} to this role"
            )
        if not conn.execute(statement("cutover/start"), {"adoption": adoption.name}).rowcount:
            raise ActionRequired(f'the cut-over "{adoption.name}" has been started already; see: relay cutover status')
        _log(conn, adoption.name, "start", {})


def set_share(database: Database, adoption: str, share: int, *, step: str, figures: Mapping[str, Any]) -> None:
    """From its return on every relay takes this share of the jobs, and no batch is under way by another.

    Args:
        share: percentage. The same jobs are in 10 as in the first tenth of 50.
        step: what the log calls it.
        figures: written beside it.

    Raises:
        ActionRequired: it has not been started, or is finished.
    """
    with _locked(database, adoption) as conn:
        if not conn.execute(statement("cutover/set_share"), {"adoption": adoption, "share": share}).rowcount:
            raise not_started(adoption)
        _log(conn, adoption, step, figures)


def finish(database: Database, adoption: str, figures: Mapping[str, Any]) -> None:
    """End it: relays go on to take every job, and no longer keep what a rollback needs.

    Raises:
        ActionRequired: it has not been started, or is finished.
    """
    with _locked(database, adoption) as conn:
        if not conn.execute(statement("cutover/finish"), {"adoption": adoption}).rowcount:
            raise not_started(adoption)
        _log(conn, adoption, "finish", figures)


def not_started(adoption: str) -> ActionRequired:
    """The error for a cut-over that does not run."""
    return ActionRequired(f'expected a cut-over that runs, got "{adoption}"; run: relay cutover start {adoption}')


@contextmanager
def _locked(database: Database, adoption: str) -> Iterator[psycopg.Connection[Any]]:
    with database.transaction() as conn:
        conn.execute(statement("cutover/lock"), {"adoption": adoption})
        yield conn


def _log(conn: psycopg.Connection[Any], adoption: str, step: str, figures: Mapping[str, Any]) -> None:
    asked = {"adoption": adoption, "step": step, "person": _person(), "details": Jsonb(dict(figures))}
    conn.execute(statement("cutover/write_log"), asked)


def _person() -> str:
    try:
        user = getpass.getuser()
    except (OSError, KeyError):  # A container's user may have no name.
        user = str(os.getuid())
    return f"{user}@{socket.gethostname()}"
