"""Writes the messages of schedules whose time has come.

Relays take the schedules from `relay.schedules`, never from their files, and any relay may write any tick. The
statement that writes a tick also advances the schedule's row, so there is no leader, and a crash repeats nothing.
"""

from datetime import UTC, datetime, timedelta
from itertools import takewhile
from typing import Final, NamedTuple

import psycopg

from relay.basics.statements import statement
from relay.config.cron import SECOND, Timetable
from relay.database.connection import Database
from relay.database.failures import is_row_error
from relay.errors import DatabaseUnavailable, RelayError
from relay.maintenance.job import MaintenanceJob, Result
from relay.maintenance.next_due import NextDue
from relay.runtime.log import log

MAX_SCHEDULES: Final = 20
"""The maximum number of schedules that one run works on."""
MISSED_AFTER: Final = timedelta(minutes=1)
"""The age at which a tick counts as missed. A restart or a busy relay takes less, and so loses no tick."""
RETRY_S: Final = 5.0
"""Seconds until a schedule that could not be written is tried again."""
NO_REPEAT: Final = timedelta(hours=3)
"""If the clock goes back by at most this much, the last tick is not repeated. Debian's cron has the same limit."""


class DueSchedule(NamedTuple):
    """A schedule whose next tick has come. `now` is the database's time."""

    name: str
    cron: str
    timezone: str
    tick: datetime
    now: datetime
    error: str | None
    has_route: bool
    local: str | None
    """`tick` in the schedule's zone, by the rules of the host that planned it. None if that is unknown."""


def due_ticks(timetable: Timetable, first: datetime, now: datetime) -> list[datetime]:
    """Return the due ticks from `first` on, without missed ticks. If all were missed, return only the latest."""
    since = max(first - SECOND, now - MISSED_AFTER)
    return list(takewhile(lambda tick: tick <= now, timetable.after(since))) or [timetable.latest(first, now)]


def position_after_step_back(timetable: Timetable, last_tick: datetime | None, now: datetime) -> datetime:
    """Return the next tick of a schedule that was last moved while the clock was ahead."""
    tick = timetable.next_after(now)
    return timetable.next_after(tick) if tick == last_tick and tick - now <= NO_REPEAT else tick


class Ticks(MaintenanceJob):
    """Writes the due ticks of one batch of schedules, each in its own transaction."""

    name = "ticks"

    def __init__(self, database: Database, next_due: NextDue) -> None:
        super().__init__(database)
        self._next_due = next_due

    def run(self) -> Result:
        if not self._next_due.may_be_due:
            return Result()
        for row in self.database.query(statement("admin/schedules/ahead"), {"schedules": MAX_SCHEDULES}):
            self._set_back(*row)
        rows = self.database.query(statement("admin/schedules/due"), {"schedules": MAX_SCHEDULES})
        written = 0
        for name, cron, timezone, tick_s, now_s, *rest in rows:
            tick = datetime.fromtimestamp(tick_s, UTC)
            now = datetime.fromtimestamp(now_s, UTC)
            schedule = DueSchedule(name, cron, timezone, tick, now, *rest)
            if not schedule.has_route:
                self._postpone(schedule, "no route matches its kind: add one, then: relay apply")
                continue
            try:
                written += self._write(schedule)
            except ValueError as error:
                self._postpone(schedule, f"a relay cannot read its cron or timezone: expected {error}")
            except RelayError as error:
                self._postpone(schedule, _reason(error))
        return Result(written)

    def _write(self, schedule: DueSchedule) -> int:
        """Write the schedule's due ticks, unless another relay does. Return the number of messages."""
        timetable = Timetable(schedule.cron, schedule.timezone)
        ticks = due_ticks(timetable, schedule.tick, schedule.now)
        local_times = [
            schedule.local if tick == schedule.tick and schedule.local else timetable.local(tick) for tick in ticks
        ]
        # This host may have other time zone rules, by which the current tick is still in the future. Start after that
        # time, so that the tick is not planned twice.
        next_tick = timetable.next_after(max(schedule.now, timetable.own_time(schedule.tick, schedule.local)))
        position = {"last_tick": ticks[-1], "next_tick": next_tick, "next_local": timetable.local(next_tick)}
        rows = self.database.query(
            statement("admin/schedules/write_ticks"), schedule._asdict() | position | {"ticks": local_times}
        )
        if not rows:
            return 0
        if ticks[0] > schedule.tick:
            since = timetable.local(schedule.tick)
            log.warning(
                "ticks were missed", code="ticks_missed", schedule=schedule.name, since=since, before=local_times[0]
            )
        written: int = rows[0][0]
        log.info(
            "schedule ticked", code="schedule_ticked", schedule=schedule.name, tick=local_times[-1], written=written
        )
        return written

    def _set_back(self, name: str, cron: str, timezone: str, tick_s: float, last_s: float | None, now_s: float) -> None:
        """Let a schedule go on from now, after the database's clock has gone back by more than a few minutes."""
        tick = datetime.fromtimestamp(tick_s, UTC)
        now = datetime.fromtimestamp(now_s, UTC)
        last_tick = None if last_s is None else datetime.fromtimestamp(last_s, UTC)
        try:
            next_tick = min(tick, position_after_step_back(Timetable(cron, timezone), last_tick, now))
        except ValueError:
            next_tick = now  # Make the schedule due, so that `run` records its error.
        params = {"name": name, "cron": cron, "timezone": timezone, "tick": tick, "next_tick": next_tick}
        if self.database.run(statement("admin/schedules/set_back"), params):
            log.warning("the database's clock went back", code="schedule_set_back", schedule=name)

    def _postpone(self, schedule: DueSchedule, reason: str) -> None:
        """Store the reason for `relay status`, and keep all relays from trying again at once."""
        params = schedule._asdict() | {"error": reason, "seconds": RETRY_S}
        if self.database.run(statement("admin/schedules/postpone"), params) and reason != schedule.error:
            log.warning("tick was not written", code="schedule_failed", schedule=schedule.name, reason=reason)


def _reason(error: RelayError) -> str:
    """Return why the database refused a tick. Raises `error` if it is an outage, which is no schedule's fault."""
    cause = error.__cause__
    if isinstance(cause, psycopg.errors.LockNotAvailable):
        return "an open transaction has written a message with its key or dedupe_key"
    if isinstance(error, DatabaseUnavailable):
        raise error
    if isinstance(cause, psycopg.Error) and is_row_error(cause):
        # The database's own text may quote the payload.
        return f"the database refuses its message: {type(cause).__name__} ({cause.sqlstate}); see PostgreSQL's log"
    return str(error)
