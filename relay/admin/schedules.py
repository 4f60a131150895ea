"""The rows of `relay.schedules`: stores them for `relay apply`, reads them, and pauses, resumes and runs them."""

from collections.abc import Sequence
from datetime import UTC, datetime
from typing import Any, Literal, NamedTuple
from uuid import UUID

from psycopg import Connection

from relay.admin import audit
from relay.basics.statements import statement
from relay.config.cron import SECOND, Timetable
from relay.config.key_paths import nearest
from relay.config.schedules import Schedule, json_text
from relay.database.connection import Database
from relay.errors import UsageError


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
    service: str | None = None

    @property
    def key(self) -> tuple[Any, ...]:
        return (self.name,)

    @classmethod
    def of(cls, name: str, schedule: Schedule, service: str | None = None) -> ScheduleRow:
        values: dict[str, Any] = dict(schedule)
        values |= {"payload": json_text(schedule.payload), "headers": json_text(schedule.headers)}
        values["expires_after"] = None if schedule.expires_after is None else round(schedule.expires_after, 6)
        return cls(name=name, ordering_key=values.pop("key"), service=service, **values)


class ScheduleStatus(NamedTuple):
    """A schedule and its position."""

    name: str
    cron: str
    timezone: str
    kind: str
    next_tick: datetime | None
    """None while the schedule is paused."""
    last_tick: datetime | None
    due_in_seconds: float | None
    """Seconds until `next_tick`; negative if it is overdue."""
    error: str | None
    """The reason why `next_tick` could not be written."""
    paused: str | None
    """The reason for the pause; None if the schedule is not paused."""
    paused_seconds: float | None


class ManualRun(NamedTuple):
    """The result of `run_now`. `message_id` is None unless a message was written."""

    outcome: Literal["written", "duplicate", "no_route"]
    message_id: UUID | None
    tick: str


def read_schedules(database: Database) -> list[ScheduleStatus]:
    """Return all schedules, by name."""
    return [_status(row) for row in database.query(statement("admin/schedules/status"))]


def _status(row: tuple[Any, ...]) -> ScheduleStatus:
    name, cron, zone, kind, next_s, last_s, *rest = row
    next_tick = None if next_s is None else datetime.fromtimestamp(next_s, UTC)
    last_tick = None if last_s is None else datetime.fromtimestamp(last_s, UTC)
    return ScheduleStatus(name, cron, zone, kind, next_tick, last_tick, *rest)


def pause(database: Database, name: str, reason: str) -> None:
    """Stop a schedule's ticks, or change the reason of its pause. Raises `UsageError` for an unknown name."""
    with database.transaction() as conn:
        _lock_schedule(conn, name)
        changed = conn.execute(statement("admin/schedules/pause"), {"name": name, "reason": reason}).rowcount
        # This update fires the trigger that postpones a paused schedule's next tick, so that no relay writes it.
        _lock_schedule(conn, name)
        audit.record(conn, changed)


def resume(database: Database, name: str) -> tuple[str, float] | None:
    """Resume a schedule at its next tick. Return the pause's reason and seconds, or None if it was not paused.

    Raises `UsageError` for an unknown name.
    """
    with database.transaction() as conn:
        cron, timezone, start_s = _lock_schedule(conn, name)
        ended_pause: tuple[str, float] | None = conn.execute(
            statement("admin/schedules/end_pauses"), {"names": [name]}
        ).fetchone()
        if ended_pause:
            position = _position(Timetable(cron, timezone), datetime.fromtimestamp(start_s, UTC))
            conn.execute(statement("admin/schedules/move"), {"name": name, **position})
            audit.record(conn, 1)
    return ended_pause


def run_now(database: Database, name: str) -> ManualRun:
    """Write a schedule's message once, even during a pause.

    The regular ticks are not affected. Raises `UsageError` for an unknown name.
    """
    with database.transaction() as conn:
        cron, timezone, _ = _lock_schedule(conn, name)
        tick = Timetable(cron, timezone).local(_now(conn).replace(microsecond=0))
        ((outcome, message_id),) = conn.execute(
            statement("admin/schedules/run_now"), {"name": name, "tick": tick}
        ).fetchall()
        if outcome == "written":
            audit.record(conn, 1)
    return ManualRun(outcome, message_id, tick)


def _lock_schedule(conn: Connection[Any], name: str) -> tuple[Any, ...]:
    """Lock a schedule. Return its cron, its zone, and the later of now and its last tick, in seconds since 1970."""
    row: tuple[Any, ...] | None = conn.execute(
        statement("admin/schedules/take"), {"name": name}, binary=True
    ).fetchone()
    if row is None:
        suggestion = nearest(name, [known_name for known_name, *_ in conn.execute(statement("admin/schedules/status"))])
        raise UsageError(f'expected a schedule that "relay apply" has written ({suggestion}), got "{name}"')
    return row


def _now(conn: Connection[Any]) -> datetime:
    return datetime.fromtimestamp(conn.execute(statement("admin/schedules/clock"), binary=True).fetchall()[0][0], UTC)


def _position(timetable: Timetable, start: datetime) -> dict[str, Any]:
    tick = timetable.next_after(start)
    return {"next_tick": tick, "next_local": timetable.local(tick)}


def store(conn: Connection[Any], changes: Sequence[tuple[ScheduleRow | None, ScheduleRow | None]]) -> None:
    """Replace each old row by its new one, in the transaction of `conn`. Either may be None.

    A new schedule starts now. A changed schedule keeps its position. So does a renamed schedule, which is recognized by
    having the kind and payload of a removed schedule. A change or rename therefore never repeats a tick, loses a due
    tick, or ends a pause.
    """
    if not changes:
        return
    conn.execute(statement("admin/schedules/lock"))
    # As text, a time would be rounded to the database's extra_float_digits.
    positions = {row[0]: _status(row) for row in conn.execute(statement("admin/schedules/status"), binary=True)}
    now = _now(conn)
    conn.execute(statement("admin/schedules/delete"), {"names": [old.name for old, _ in changes if old]})
    removed = [old for old, new in changes if old and not new]
    for old, new in changes:
        if new is None:
            continue
        start = now
        last_tick = None
        if predecessor := old or _renamed_from(new, removed):
            position = positions[predecessor.name]
            start = min(now, position.next_tick - SECOND) if position.next_tick else now
            last_tick = position.last_tick
            conn.execute(statement("admin/schedules/rename_pause"), {"old": predecessor.name, "new": new.name})
        # The clock may have been set back since the last tick.
        next_position = _position(Timetable(new.cron, new.timezone), max(start, last_tick or start))
        conn.execute(statement("admin/schedules/store"), new._asdict() | next_position | {"last_tick": last_tick})
    conn.execute(statement("admin/schedules/end_pauses"), {"names": [old.name for old in removed]})


def _renamed_from(new: ScheduleRow, removed: Sequence[ScheduleRow]) -> ScheduleRow | None:
    """Return the most similar of the `removed` schedules that have the kind and payload of `new`."""
    candidates = (old for old in removed if (old.kind, old.payload) == (new.kind, new.payload))
    return max(candidates, key=lambda old: sum(a == b for a, b in zip(old, new, strict=True)), default=None)
