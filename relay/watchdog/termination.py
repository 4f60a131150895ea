"""Ends a session at most once, only if it is still in the overdue transaction, and only with an audit log row.

The audit row is also the lock between watchdogs: its column `run` is derived from the transaction, and is unique. An
advisory lock would not be safe, because any role can take one. If the transaction ends between the check and the
signal, its session can still be ended. Revisit this when `pg_terminate_backend` can name a transaction.
"""

from typing import Any, Final
from uuid import UUID, uuid5

import psycopg

from relay.admin.audit import acting, record
from relay.basics.statements import statement
from relay.database.connection import Database
from relay.runtime.log import log
from relay.watchdog.rules import Overdue

COMMAND: Final = "relay watchdog"
"""The command name in the audit log, also inside `relay run`. The unique index `audit_watchdog_once` depends on it."""
_RUNS: Final = UUID("6f1c2a0e-5d43-4b7a-9c58-0b7e3d92a4f1")


class AuditedAlready(Exception):
    """Another audit log row, committed or not, says that the watchdog has ended this session's transaction.

    The row does not prove that the session was ended, because any member of `relay_worker` can write such a row.
    """


def session_fields(offender: Overdue) -> dict[str, Any]:
    """Return the fields that describe a session in the log and the audit log. Its query text is left out."""
    field_names = ("server", "pid", "role", "application", "database", "client", "state", "xid_age")
    return {
        **{name: getattr(offender.session, name) for name in field_names},
        "held_s": round(offender.held, 1),
        "limit_s": offender.rule.limit,
        "rule": offender.rule_index,
    }


def end_session(primary: Database, server: Database, offender: Overdue) -> bool:
    """Terminate an overdue session on `server`, which is a standby or `primary` itself.

    The termination is logged, and recorded in the audit log on `primary`.

    Returns:
        True if the session was terminated. False if it has gone or changed since the check; nothing is written then.

    Raises:
        AuditedAlready: another watchdog was first, or somebody has forged its row. No signal is sent.
        DatabaseUnavailable, ActionRequired: as `Database.query` raises them.
    """
    run = uuid5(_RUNS, f"{offender.session.pid} {offender.session.began}")
    ended = False
    with acting(COMMAND, session_fields(offender), "held vacuum back", run=run), primary.transaction() as conn:
        try:
            # Write the audit row first, because a signal cannot be undone. A second watchdog blocks on this insert.
            conn.execute(statement("watchdog/watchdog/begin"))
            record(conn, 1)
        except psycopg.errors.UniqueViolation, psycopg.errors.LockNotAvailable:
            raise AuditedAlready from None
        sql = statement("watchdog/watchdog/end_session")
        params = _termination_params(offender)
        rows = conn.execute(sql, params).fetchall() if server is primary else server.query(sql, params)
        ended = rows == [(True,)]
        if not ended:
            raise psycopg.Rollback
        # Log before the commit, because the session has ended even if the commit fails.
        log.warning("session ended: it held vacuum back", code="session_ended", **session_fields(offender))
    return ended


def _termination_params(offender: Overdue) -> dict[str, Any]:
    """Return the parameters of `watchdog/watchdog/end_session`: the values that the session must still have to be
    ended. A busy session changes its state all the time, so the state and the application name are None (not compared)
    unless the rule names them."""
    session = offender.session
    rule = offender.rule
    return {
        "pid": session.pid,
        "began": session.began,
        "xid": session.xid,
        "state": None if rule.state == "any" else session.state,
        "application": None if rule.application == "*" else session.application,
    }
