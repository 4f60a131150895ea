"""Runs confirmed actions, each in a thread with a connection of its own. No request waits for one."""

import json
import threading
import time
from collections.abc import Callable, Mapping
from contextlib import closing, suppress
from typing import Any, Final
from uuid import uuid4

from relay.admin import audit
from relay.basics.statements import statement
from relay.config.adoptions import AdoptionSettings
from relay.dashboard.actions.kinds import KINDS, Request
from relay.dashboard.queries import BoundedDatabase, Row, describe_problem
from relay.database.connection import Database
from relay.errors import RelayError, UsageError
from relay.runtime.log import log

CONFIRMATION_TIMEOUT_S: Final = 15 * 60.0
"""Seconds within which an operator can confirm an action after its targets were counted."""
INTERRUPTED_AFTER_S: Final = 30.0
"""Seconds without progress after which an action is shown as interrupted."""
STATEMENT_TIMEOUT_S: Final = 600.0
"""The time-out of each statement of an action, in seconds. Long, because searching millions of messages is slow."""
MAX_RUNNING: Final = 4
STOP_TIMEOUT_S: Final = 2.0


def read_actions(
    database: BoundedDatabase, *, id: int | None = None, after: str | None = None, rows: int = 1
) -> list[Row]:
    """Return a list with the operator action `id`, or else with up to `rows` confirmed actions, newest first, whose ids
    are below `after`. Actions of a kind that this release lacks are left out. Raises as `Database.query` does."""
    params = {"id": id, "after": after, "rows": rows, "valid": CONFIRMATION_TIMEOUT_S, "silence": INTERRUPTED_AFTER_S}
    return [
        {**row, "filter": json.loads(row["filter"]), "outcome": json.loads(row["outcome"]), "kind": KINDS[row["name"]]}
        for row in database.rows(statement("dashboard/dashboard/read_action"), **params)
        if row["name"] in KINDS
    ]


class ActionRunner:
    """Starts and stops the action threads of this process.

    Args:
        url: returns the connection string of a member of `relay_operator`.
    """

    def __init__(self, url: Callable[[], str], adoptions: Mapping[str, AdoptionSettings]) -> None:
        self._url = url
        self._adoptions = adoptions
        self._closing = threading.Event()
        self._lock = threading.Lock()
        self._threads: list[threading.Thread] = []

    def start(self, database: BoundedDatabase, action: int, person: str) -> None:
        """Start a thread that runs or resumes the confirmed action with the id `action`, audited as `person`, and
        return at once. Any earlier run of it stops after its batch. Does nothing for a finished or unconfirmed action.

        Raises:
            UsageError: `MAX_RUNNING` actions are already running in this process.
            RelayError: as `Database.query`.
        """
        identity = {"id": action, "runner": uuid4()}
        with self._lock:
            self._threads = [thread for thread in self._threads if thread.is_alive()]
            if len(self._threads) >= MAX_RUNNING:
                raise UsageError(
                    f"{MAX_RUNNING} actions run already. Resume action {action} when one of them has ended"
                )
            for row in database.rows(statement("dashboard/dashboard/take_action"), **identity):
                thread = threading.Thread(target=self._run, args=(identity, row, person), name="action", daemon=True)
                thread.start()
                self._threads.append(thread)

    def close(self) -> None:
        """Tell every running action to stop after its current batch, and wait up to `STOP_TIMEOUT_S` for that."""
        self._closing.set()
        deadline = time.monotonic() + STOP_TIMEOUT_S
        for thread in self._threads:
            thread.join(max(deadline - time.monotonic(), 0))

    def _run(self, identity: dict[str, Any], row: Row, person: str) -> None:
        database = Database(
            self._url, timeout=STATEMENT_TIMEOUT_S, name="relay dashboard action", brief=True, needs="relay_operator"
        )
        with closing(database):
            result: dict[str, Any] = {"finished": False, "error": None}
            try:
                result["finished"] = self._work(database, identity, row, person)
            except RelayError as error:
                result["error"] = describe_problem(error)
                log.warning(
                    "action stopped", code="dashboard_action_failed", action=identity["id"], reason=result["error"]
                )
            # If this fails too, the action is shown as interrupted after `INTERRUPTED_AFTER_S`.
            with suppress(RelayError):
                database.run(statement("dashboard/dashboard/end_action"), identity | result)

    def _work(self, database: Database, identity: dict[str, Any], row: Row, person: str) -> bool:
        """Run the action, storing its progress after each batch. Return False if it was stopped before its end."""
        kind = KINDS[row["name"]]
        params = {**json.loads(row["filter"]), "dashboard_action": identity["id"]}
        if "id" in params:
            # Record the ids as a list, as the command line does in the audit log.
            params["ids"] = json.loads(row["chosen"])["ids"]
            del params["id"]

        def report(counts: Mapping[str, int]) -> bool:
            progress = {**identity, "more": json.dumps(counts)}
            return database.query(statement("dashboard/dashboard/report_action"), progress) == [(True,)]

        with audit.acting(kind.command, params, row["reason"], user=person):
            for batch in kind.run(database, json.loads(row["chosen"]), Request(row["reason"], self._adoptions, report)):
                counts = {outcome: count for outcome, count in batch.items() if outcome != "followed"}
                if batch.get("followed"):
                    followed = {"messages": json.dumps(batch["followed"], default=str)}
                    database.run(statement("dashboard/dashboard/follow_messages"), identity | followed)
                if not report(counts) or self._closing.is_set():
                    return False
        return True
