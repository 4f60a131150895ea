"""The rows of `relay.schedules`: stores them for `relay apply`, and reads them for `relay status`."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import UTC, datetime
from typing import Any, NamedTuple

from psycopg import Connection

from relay.config.cron import SECOND, Timetable
from relay.config.schedules import Schedule, json_text
from relay.database.connection import Database
from relay.statements import statement


class ScheduleRow(NamedTuple):
    """The columns of `relay.schedules` that come from the configuration. `payload` and `headers` are JSON text."""

    name: str
    cron: str
    timezone: str
    kind: str
    payload: str
    ordering_key: str | None
    headers: str
    sink: str | None
    priority: str
    max_attempts: int | None
    dedupe_key: str | None
    on_duplicate: str | None
    expires_after: float | None

    @property
    def key(self) -> tuple[Any, ...]:
        return (self.name,)

    @classmethod
    def of(cls, name: str, schedule: Schedule) -> ScheduleRow:
        values: dict[str, Any] = dict(schedule)
        values |= {"payload": json_text(schedule.payload), "headers": json_text(schedule.headers)}
        values["expires_after"] = schedule.expires_after and round(schedule.expires_after, 6)
        return cls(name=name, ordering_key=values.pop("key"), **values)


class ScheduleStatus(NamedTuple):
    """A schedule and its position."""

    name: str
    cron: str
    timezone: str
    kind: str
    next_tick: datetime
    last_tick: datetime | None
    due_in_seconds: float
    """Seconds until `next_tick`; negative if it is overdue."""
    error: str | None
    """The reason why `next_tick` could not be written."""


def read_schedules(database: Database) -> list[ScheduleStatus]:
    """Return all schedules, by name."""
    return [_status(row) for row in database.query(statement("schedules/status"))]


def _status(row: tuple[Any, ...]) -> ScheduleStatus:
    name, cron, zone, kind, next_s, last_s, *rest = row
    last_tick = None if last_s is None else datetime.fromtimestamp(last_s, UTC)
    return ScheduleStatus(name, cron, zone, kind, datetime.fromtimestamp(next_s, UTC), last_tick, *rest)


def store(conn: Connection[Any], changes: Sequence[tuple[ScheduleRow | None, ScheduleRow | None]]) -> None:
    """Replace each old row by its new one, in the transaction of `conn`. Either may be None.

    A new schedule begins now. A changed one goes on where it was, and so does one that replaces a removed schedule
    with the same kind and payload. So neither a change nor a new name repeats a tick, or loses one that is due.
    """
    if not changes:
        return
    conn.execute(statement("schedules/lock"))
    # As text, a time would be rounded to the database's extra_float_digits.
    positions = {row[0]: _status(row) for row in conn.execute(statement("schedules/status"), binary=True)}
    now = datetime.fromtimestamp(conn.execute(statement("schedules/clock"), binary=True).fetchall()[0][0], UTC)
    conn.execute(statement("schedules/delete"), {"names": [old.name for old, _ in changes if old]})
    removed = [old for old, new in changes if old and not new]
    for old, new in changes:
        if new is None:
            continue
        start, last_tick = now, None
        if earlier := old or _renamed_from(new, removed):
            position = positions[earlier.name]
            start, last_tick = min(now, position.next_tick - SECOND), position.last_tick
        # The clock may have been set back since the last tick.
        next_tick = next(Timetable(new.cron, new.timezone).after(max(start, last_tick or start)))
        conn.execute(statement("schedules/store"), new._asdict() | {"next_tick": next_tick, "last_tick": last_tick})


def _renamed_from(new: ScheduleRow, removed: Sequence[ScheduleRow]) -> ScheduleRow | None:
    """Return the most similar of the `removed` schedules that have the kind and payload of `new`."""
    alike = (old for old in removed if (old.kind, old.payload) == (new.kind, new.payload))
    return max(alike, key=lambda old: sum(a == b for a, b in zip(old, new, strict=True)), default=None)
