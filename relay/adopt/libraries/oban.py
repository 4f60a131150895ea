"""Oban: a job's worker is the kind, its arguments the payload."""

from collections.abc import Mapping, Sequence
from typing import Any, ClassVar

from psycopg.sql import SQL, Composable, Identifier

from relay.adopt.libraries.sql_parts import with_parts, written_columns
from relay.adopt.library import Library, Tables, TimeColumn, is_due

TIME = "timestamp without time zone|timestamp(0) without time zone|timestamp(6) without time zone"
GENERATED_COLUMNS = ("uniq_key", "partition_key")
"""The generated columns that Oban Pro adds. A rollback leaves them out when it inserts a row again."""


class Oban(Library):
    """Oban's adapter. A moved job is marked completed, or deleted if Oban had not made it available yet."""

    name = "oban"
    title = "Oban 2 (Elixir) from its migration 11 on, and Oban 0.7 (Python)"
    runs_first = "smaller"
    tables: ClassVar = {"jobs": "oban_jobs", "peers": "oban_peers", "leaders": "oban_leaders"}
    run_at = "scheduled_at"
    columns: ClassVar = {
        "jobs": {
            "id": "bigint",
            "state": "oban_job_state",
            "queue": "text",
            "worker": "text",
            "args": "jsonb",
            "attempt": "integer|smallint",
            "max_attempts": "integer|smallint",
            "inserted_at": TIME,
            "scheduled_at": TIME,
            "attempted_at": TIME,
            "completed_at": TIME,
            "attempted_by": "text[]",
            "priority": "integer|smallint",
            "meta": "jsonb",
        },
        "peers": {"node": "text", "started_at": TIME, "expires_at": TIME},
        "leaders": {"node": "text", "elected_at": TIME, "expires_at": TIME},
    }
    other_columns = frozenset({"errors", "tags", "discarded_at", "cancelled_at", *GENERATED_COLUMNS})
    table_prefix = "oban_"
    other_tables = ("oban_beats", "oban_crons", "oban_leaders", "oban_producers", "oban_queues", "oban_workflows")
    changes = (
        "Oban's cron still inserts its jobs: keep one node with that plug-in, or move the schedule.",
        "A unique job counts as completed once it has moved; one that moved while scheduled no longer counts at all.",
        "Limits of queues, and a queue's pause, are known to Oban's processes only: the relay does not follow them.",
        "Backoff, snoozing and timeouts are up to the new consumer. Oban.cancel_job cannot reach a job that moved.",
    )
    _insert_columns: Composable | None = None
    _is_python = False
    """True if only Oban for Python has created tables. It keeps its leader in `oban_leaders`, not in `oban_peers`."""

    def adapt(self, found: Tables) -> None:
        self._insert_columns = written_columns(self, found, GENERATED_COLUMNS)
        relations = super().relations()
        self._is_python = relations["leaders"] in found and relations["peers"] not in found

    def relations(self) -> Mapping[str, tuple[str, str]]:
        unused = "peers" if self._is_python else "leaders"
        return {name: table for name, table in super().relations().items() if name != unused}

    def time_column(self) -> TimeColumn | None:
        # A head start needs sub-second times. It also needs `undelay`, which deletes a row and reinserts all its
        # columns.
        is_rounded = "(0)" in self.installed.get(self.table, {}).get("scheduled_at", "")
        return None if is_rounded or self._keeps_rows or self._insert_columns is None else super().time_column()

    def values(self) -> Mapping[str, Any]:
        return {"time_zone": "UTC"}

    def warnings(self) -> list[str]:
        risk = "without it a scheduled job that moves can also run in Oban"
        return [f"grant delete on {'.'.join(self.table)} to relay_worker: {risk}"] if self._keeps_rows else []

    def finishing(self) -> Sequence[str]:
        return ("complete",) if self._keeps_rows else ("finish",)

    @property
    def _keeps_rows(self) -> bool:
        """True if the role may not delete jobs, so that every moved job is marked completed instead.

        The privilege is optional, so that a role that may only select and update jobs keeps working.
        """
        return (self.table, "delete") in self.denied

    def has(self, name: str) -> bool:
        if name == "version":
            return not self._is_python
        return self._insert_columns is not None if name in ("restored", "undelay") else super().has(name)

    def names(self) -> Mapping[str, Composable]:
        names = with_parts(self, super().names(), "reason", "headers")
        return {
            **names,
            "written": self._insert_columns or SQL(""),
            "is_due": is_due("j", super().time_column()),
            "leaders": names["leaders" if self._is_python else "peers"],
            "elected_at": Identifier("elected_at" if self._is_python else "started_at"),
        }
