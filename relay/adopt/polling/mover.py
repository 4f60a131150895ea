"""The loop of one adoption: it moves batches of jobs from the native table to the outbox.

It pauses while the outbox holds as many of the adoption's messages as `ahead` allows; see `room.py`. Any number of
relays may move the jobs of one adoption: each takes those that the others have not locked. If the sink keeps order,
only one moves jobs at a time.
"""

from __future__ import annotations

import random
import threading
import time
from collections import deque
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from functools import partial
from typing import Any, Final, NamedTuple

import psycopg

from relay.adopt.cutover.delays import Delays, Ended
from relay.adopt.cutover.head_start import method_of
from relay.adopt.cutover.renewal import RENEW_INTERVAL_S, HeadStart
from relay.adopt.cutover.reservations import Reservations
from relay.adopt.cutover.shadow import copy
from relay.adopt.cutover.throttle import Throttle, record_native_use
from relay.adopt.inventory.backlog import BacklogWatch, has_native_workers, not_started_notice
from relay.adopt.libraries import table_checks
from relay.adopt.libraries.custom_table.unsent_columns import dropped_headers_warning
from relay.adopt.libraries.table import Table
from relay.adopt.library import Library
from relay.adopt.polling.backpressure import Room
from relay.adopt.polling.batch_sql import BatchSql
from relay.adopt.polling.limits import SinkLimits
from relay.adopt.polling.pacing import BUSY_PAUSE_S, MIN_PAUSE_S, BatchSize, Sleep
from relay.adopt.polling.scan_floor import ScanFloor
from relay.adopt.polling.skipped import MAX_SKIPPED, SkipList
from relay.adopt.polling.transfer import Batch, BatchRefused, FinishRefused, MoveMode, SkippedJob, move
from relay.basics.statements import statement
from relay.config.adoptions import AdoptionSettings
from relay.config.settings import SinkSettings
from relay.database.connection import Database
from relay.database.failures import is_row_error
from relay.database.scans import NO_FLOORS
from relay.errors import ActionRequired, DatabaseTooSlow, RelayError
from relay.runtime.log import log
from relay.runtime.outage_retries import Backoff
from relay.runtime.timers import Interval

STEPWISE_S: Final = 60.0
"""Seconds for which batches use separate statements, after the database has refused a combined one."""
LOCK_SEARCH_INTERVAL_S: Final = 3.0
"""Seconds between checks whether a poll finds nothing only because its first rows all wait for a locked one."""
MAX_IDLE_PAUSE_S: Final = 2.0
MAX_SLOW_POLL_PAUSE_S: Final = 30.0
MAX_FULL_PAUSE_S: Final = 0.25
"""Maximum seconds between polls while no batch may move, such as when the sink is paused or its backlog is full."""
IDLE_POLL_FRACTION: Final = 0.05
"""The largest fraction of its time that an idle mover spends polling.

A poll that finds nothing can be slow, as it scans all the jobs that it may not take.
"""
ERROR_LOG_INTERVAL_S: Final = 60.0
SESSION_SCAN_INTERVAL_S: Final = 2.0
"""Seconds between recordings of the sessions that use the native table, during a cut-over."""
TABLE_CHECK_INTERVAL_S: Final = 5.0
"""Seconds between checks of the library's tables. A new column, such as `cron`, would not make a statement fail."""


class _State(NamedTuple):
    """The state of an adoption's sink and cut-over at the start of a batch."""

    has_sink: bool
    is_paused: bool
    share: int | None
    may_return: bool
    shadow: bool
    cutover_version: str | None
    """It changes with each change of the share."""
    has_turn: bool
    """False if the sink keeps order, and another relay is moving a batch."""
    has_head_starts: bool
    """True if a trigger has reserved or delayed jobs of a custom table."""


class _Overtaking(Exception):
    """A batch has skipped jobs whose keys must wait for them, so its other jobs must not move."""

    def __init__(self, skipped: list[SkippedJob]) -> None:
        self.skipped = skipped


class Mover:
    """Moves the jobs of one adoption to the outbox, in one thread.

    Args:
        database: a connection that only this mover uses.
        wait: sleeps for the given seconds, and returns True if the process is stopping.
        moved: called after each batch that wrote messages, to wake the sinks' workers.
        share: the percentage of jobs to move if no cut-over has been started.
        sink: the sink whose limits the jobs are checked against; None: no such check.
        routed_to: without `sink`, the sinks that the routes may choose.
        floors: returns the parameters of `sql/maintenance/floors.sql`.
    """

    def __init__(
        self,
        adoption: AdoptionSettings,
        database: Database,
        *,
        wait: Callable[[float], bool],
        moved: Callable[[], None] = lambda: None,
        share: int = 100,
        sink: SinkSettings | None = None,
        routed_to: Collection[SinkSettings] = (),
        floors: Callable[[], Mapping[str, Any]] = lambda: NO_FLOORS,
    ) -> None:
        self.adoption = adoption
        self.trouble: str | None = None
        """The reason why no jobs can move; None if nothing prevents it."""
        self.moved = 0
        """The number of jobs that this mover has moved."""
        self.idle = False
        """True if the last poll found nothing to move."""
        self.is_blocked = False
        """True if the last round was not allowed to move jobs, as when the sink is paused."""
        self.has_delayed_jobs = False
        """True if the last round left jobs with a head start for one of the next."""
        self.failed = False
        """True if the last round ended in an error that needs an operator."""
        self.undone = False
        """True if the last batch was rolled back because the database could not read or finish one of its jobs.

        The next round skips that job.
        """
        self.sleep = Sleep(wait)
        self.ended = threading.Event()
        """It is set once `run` has left all jobs to native workers and to other relays."""
        self._has_keys = isinstance(adoption.at, Table) and adoption.at.options.key is not None
        self._sinks = [sink] if sink else routed_to
        ordered = [one for one in self._sinks if one.ordered and self._has_keys]
        # Skipping a job for workers that stop would let the later jobs of its key pass it for good.
        self._is_outbox = adoption.native_workers == "none" or (adoption.native_workers == "stop" and bool(ordered))
        self._blocks_keys = any(one.after_dead == "block" for one in ordered)
        self.backlog = BacklogWatch(adoption)
        self._is_noted = self._rehearse = False
        self._database, self._moved = database, moved
        self._mode = MoveMode(share)
        self._share = share
        self._limits = SinkLimits(sink)
        self._size = BatchSize(adoption, self._sinks)
        self._room = Room(floors)
        self._sql = BatchSql(adoption)
        self._floor = ScanFloor(adoption, keeps_order=bool(ordered))
        self._stepwise, self._lock_search = Interval(STEPWISE_S), Interval(LOCK_SEARCH_INTERVAL_S)
        self.skip_list = SkipList(adoption.name)
        self._head_start = HeadStart(adoption, database)
        self._reservations = Reservations(adoption, self._limits)
        self._delays = Delays(adoption)
        self._throttle = Throttle(adoption)
        self._last = Batch()
        self._is_paused = False
        """True if an operator has paused the sink, or has set the share to 0."""
        self._backoff = Backoff(0.5, 30.0)
        self._pause = MIN_PAUSE_S
        self._polls_s = deque([0.0], maxlen=2)
        """The durations of the last polls, with 0 for one that has found jobs."""
        self._checked = 0
        self._table_check = Interval(TABLE_CHECK_INTERVAL_S)
        self._session_scan = Interval(SESSION_SCAN_INTERVAL_S)
        self._error_log = Interval(ERROR_LOG_INTERVAL_S)

    @property
    def in_cutover(self) -> bool:
        """True if a cut-over was running at the last round."""
        return self._mode.may_return

    @property
    def share(self) -> int:
        """The percentage of the jobs that relays took at the last round."""
        return self._mode.share

    def run(self) -> None:
        is_stopping = False
        while not is_stopping:
            self.sleep.begin_round()
            pause = self.round()
            # Another poll right after a small batch would find nothing, and delay the sink's worker.
            is_ahead = not pause and self.sleep.must_poll and not self._size.was_full
            if (self.idle and not self.trouble) or is_ahead:
                is_stopping = self.sleep.until_rows(pause, self._idle_poll_s)
            else:
                is_stopping = self.sleep.wait(pause)
        # If this fails, the head start passes by itself.
        with suppress(RelayError):
            self.leave()
        self.ended.set()
        self._database.close()

    def leave(self) -> None:
        """End the head start, and give the jobs that have one back to native workers. Raises as `Database` does."""
        if not self._head_start.on:
            return
        self._head_start.withdraw()
        with self._database.transaction() as conn:
            conn.execute(statement("adopt/polling/transfer/begin"), {"adoption": self.adoption.name})
            self._throttle.detect(conn, self._mode.share)
            while self._delays.end_late(conn, 0).notes:
                pass
            self._head_start.give_all_back(conn)
            self._reservations.return_late(conn, self._mode._replace(share=0))
            self._throttle.note_move(conn)

    def round(self) -> float:
        """Move or shadow-copy one batch, renew the head start, and return the seconds to wait before the next round.

        A `RelayError` is not raised: it is logged, and sets `trouble` and `failed`.
        """
        started, self.undone = time.monotonic(), False
        try:
            waiting, batch = self._batches()
            if batch is not None:
                self._polls_s.append(0.0 if batch.moved or batch.copied else time.monotonic() - started)
            self._note_table()
            self._scan_sessions()
            if self._is_paused or self._is_too_slow():
                self.leave()
            elif batch is not None and self._mode.share and self._mode.may_return:
                self._head_start.renew([*self.skip_list.ids(), *self.adoption.at.left_out()])
        except BatchRefused:
            self._stepwise.restart()
            return self.round()
        except FinishRefused as error:
            return self._undo(error)
        except _Overtaking as error:
            self.undone, self.idle = True, False
            if self.skip_list.add(error.skipped, is_outbox=True):
                return 0.0
            self._set_trouble(self._too_many())
            return MAX_IDLE_PAUSE_S
        except RelayError as error:
            if isinstance(error, DatabaseTooSlow):
                # A row that is small on disk can be huge as text.
                self._size.shrink()
            self._set_trouble(table_checks.explain(error, self.adoption.at))
            self.failed = isinstance(error, ActionRequired)
            return self._backoff.next()
        self.failed = False
        self._backoff.reset()
        if batch is None:
            self._set_trouble(waiting)
            self.is_blocked = True
            self._pause = min(self._pause * 2, MAX_FULL_PAUSE_S)
            return self._pause
        return self._after_batch(batch, time.monotonic() - started)

    def _after_batch(self, batch: Batch, took_s: float) -> float:
        """Account for a committed batch, and return the seconds to wait before the next round."""
        self.is_blocked = False
        self.moved += batch.moved
        self._last = batch
        self._room.add(batch.moved + batch.copied)
        self._size.note(batch.moved)
        new = self.skip_list.add(batch.skipped, is_outbox=self._mode.is_outbox)
        self._set_trouble(self._too_many() if batch.skipped and not new else None)
        self.idle = not (batch.moved or batch.copied or new)
        if self.idle and self.has_delayed_jobs:
            self.idle = False
            return MIN_PAUSE_S
        if self.idle:
            return self._idle_pause()
        self._pause = BUSY_PAUSE_S
        if batch.moved or batch.copied:
            self.sleep.note_move()
            self._moved()
        return self._throttle.pause(batch, took_s)

    def shown(self) -> Mapping[str, Any]:
        """Return the fields that `relay status` shows for this adoption."""
        return {
            "library": self.adoption.library,
            "table": ".".join(self.adoption.at.table),
            "sink": self.adoption.sink,
            "moved": self.moved,
            "share": self._mode.share,
            "shared_rate": self._throttle.rate,
            "native_workers": self.adoption.native_workers,
            "staying": self.skip_list.counts(),
            "waits": self.trouble,
            "slow_poll_seconds": round(self._idle_poll_s, 2) if self._is_too_slow() else None,
            **self.backlog.shown(),
        }

    def _undo(self, error: FinishRefused) -> float:
        if self._rehearse:  # The search for the job at fault did not help, so move jobs one at a time.
            self._size.shrink()
            self._set_trouble(f"the database refuses to finish a batch: {error}")
        self.undone, self.idle, self._rehearse = True, False, True
        return MIN_PAUSE_S

    @property
    def _idle_poll_s(self) -> float:
        """The duration of a poll that finds nothing. The faster of two counts, because any single one may be slow."""
        return min(self._polls_s)

    def _is_too_slow(self) -> bool:
        """Return whether polls take so long that jobs would wait out their head start in vain."""
        return self.in_cutover and bool(method_of(self.adoption)) and not self._head_start.is_in_time(self._idle_poll_s)

    def _idle_pause(self) -> float:
        """Return the seconds to wait after a poll that found nothing. They grow, and are more if polls are slow."""
        longest, longest_if_slow = MAX_IDLE_PAUSE_S, MAX_SLOW_POLL_PAUSE_S
        if self._head_start.on and self._mode.share:
            longest, longest_if_slow = RENEW_INTERVAL_S, self._head_start.longest_pause_s(self._idle_poll_s)
        self._pause = min(max(self._pause, MIN_PAUSE_S) * 2, longest) * random.uniform(0.8, 1.0)
        return max(self._pause, min(self._idle_poll_s / IDLE_POLL_FRACTION, longest_if_slow, MAX_SLOW_POLL_PAUSE_S))

    def _batches(self) -> tuple[str | None, Batch | None]:
        """Move a batch of reserved jobs, if there are any, and one from the native table. Returns what `_batch` does.

        If the values of some rows make a statement fail, those rows are skipped from now on.
        """
        try:
            problem, first = self._batch(with_reserved=True)
            if first is None or not first.from_reservations:
                return problem, first
            # In a transaction of its own, so that its failure does not undo the first.
            second = self._batch(with_reserved=False)[1] or Batch()
            skipped = first.skipped + second.skipped
            return None, Batch(first.moved + second.moved, first.reserved + second.reserved, skipped=skipped)
        except ActionRequired as error:
            if not is_row_error(error.__cause__):
                raise
            with self._database.transaction() as conn:
                conn.execute(statement("adopt/inventory/report/begin"))
                failing = self.adoption.at.leave_out_failing_rows(conn)
            if failing is None:
                raise
        self.skip_list.report([SkippedJob(job_id, "", reason) for job_id, reason in failing.items()])
        self.undone, self.idle = True, False
        return None, None

    def _batch(self, *, with_reserved: bool) -> tuple[str | None, Batch | None]:
        """Move or shadow-copy one batch of jobs in one transaction, and return a problem to report and the batch.

        The problem is None unless native workers must stop first. The batch is None if no job may move now, such as
        when the sink is paused or its backlog is full. If `with_reserved` is true, reserved jobs go first.
        """
        library: Library = self.adoption.at
        with self._database.transaction() as conn:
            ((is_free, *_),) = conn.execute(statement("adopt/polling/transfer/begin"), {"adoption": self.adoption.name})
            if not is_free:  # Its share is being changed.
                return None, None
            is_first_round = not self._checked
            self._check_tables(conn)
            (row,) = conn.execute(self._sql.state(conn), {"sink": self.adoption.sink, "adoption": self.adoption.name})
            state = _State(*row)
            share = self._share if state.share is None else state.share
            if is_first_round and state.share is None and not share:
                name = self.adoption.name
                log.warning("rows wait", code="cutover_not_started", adoption=name, reason=not_started_notice(name))
            self._mode = MoveMode(share, state.may_return, state.shadow, self._is_outbox and share == 100)
            if not state.has_sink:
                raise ActionRequired(f'sink "{self.adoption.sink}" is not in the database; run: relay apply')
            self._throttle.detect(conn, share)
            self._is_paused = state.is_paused or not share
            has_workers = has_native_workers(self.adoption, share)
            room = 0 if state.is_paused else self._room.left(conn, self.adoption, has_native_workers=has_workers)
            if not (room and share):
                self._reservations.return_late(conn, self._mode)
                self.has_delayed_jobs = False
                if self._delays.end_late(conn, share).jobs:
                    self._throttle.note_move(conn)
            if not (share or state.shadow):
                return None, Batch()
            if not room:
                return None, None
            limit = min(self._size.limit(is_alone=self._throttle.is_alone), room)
            if state.shadow:
                return None, copy(conn, self.adoption, limit, self._mode)
            if library.drain_first is not None:
                workers = [name for name, _ in conn.execute(library.statement("workers"), library.values())]
                if workers:
                    return f"existing workers still run ({', '.join(workers[:3])}): {library.drain_first}", None
            if not state.has_turn:
                return None, None
            if not state.has_head_starts:
                return None, self._move(conn, limit, Ended(), state)
            reserved = self._reservations.move(conn, self._mode, limit) if with_reserved else None
            return None, reserved or self._move(conn, limit, self._delays.end_for_move(conn, limit), state)

    def _move(self, conn: psycopg.Connection[Any], room: int, ended: Ended, state: _State) -> Batch:
        """Move up to `room` jobs, in the open transaction of `conn`. Only those without a head start are throttled.

        `take` reads `spare` extra rows in case others have locked some, which is most of its cost. So after a full
        batch this first tries with few of them, and tries again with the default number only if that finds no job.
        """
        self.has_delayed_jobs = ended.more
        limit = min(room, ended.jobs + self._throttle.limit(room, self._last))
        skipped, blocks_keys = self.skip_list.ids(), self._blocks_keys and self._mode.is_outbox
        keys = [*self.skip_list.keys(), *self.adoption.at.keys_left_out()] if blocks_keys else []
        table = self.adoption.at
        attempt = partial(
            move, conn, self.adoption, limit, skipped, self._mode, self._limits, blocked_keys=keys, sql=self._sql,
            floor=self._current_floor(conn, state),
            at_once=isinstance(table, Table) and not table.has_side_effects and self._stepwise.is_due(),
        )  # fmt: skip
        batch = attempt(spare=3 * limit, rehearse=self._rehearse) if self._size.was_full else Batch()
        if not (batch.moved or batch.skipped):
            # Native workers lock rows all the time, and take the jobs behind them too.
            may_search = self._has_keys and self._throttle.is_alone
            searches = may_search and (self._size.was_full or self._lock_search.fire())
            batch = attempt(rehearse=self._rehearse, pass_locked_keys=searches)
        if blocks_keys and any(one.key is not None for one in batch.skipped):
            raise _Overtaking(batch.skipped)
        hidden = batch.moved if method_of(self.adoption) == "condition" else batch.reserved + ended.jobs
        batch.reserved = min(batch.moved, hidden)
        given_back = self._head_start.give_back(conn, [one.id for one in batch.skipped]) if self.in_cutover else 0
        if batch.moved or ended.jobs or given_back:
            self._throttle.note_move(conn)
        self._size.was_full, self._rehearse = batch.moved == limit, False
        return batch

    def _current_floor(self, conn: psycopg.Connection[Any], state: _State) -> str | None:
        # Head starts and native workers make earlier rows wait again.
        if state.has_head_starts or self._head_start.on or self._throttle.rate or self.share < 100:
            self._floor.forget()
            return None
        return self._floor.current(conn, state.cutover_version, is_busy=self.sleep.is_busy)

    def _note_table(self) -> None:
        """Record once that the table feeds the relay, so that it is missed if no relay has its adoption any more."""
        if self._mode.share and not self._is_noted:
            adoption = self.adoption
            row = {"table": ".".join(adoption.at.table), "adoption": adoption.name, "sink": adoption.sink}
            is_permanent = adoption.native_workers == "none"
            # Grants that were made by hand may lack that table. The stats report it, and jobs must move all the same.
            with suppress(ActionRequired):
                self._database.run(
                    statement("admin/source_tables/note_adoption"), {**row, "is_permanent": is_permanent}
                )
            self._is_noted = True
            if self._floor.keeps_order and (doubt := adoption.at.order_doubt):
                log.warning(
                    "rows may move out of order", code="adoption_unordered", adoption=adoption.name, reason=doubt
                )
            if isinstance(adoption.at, Table) and (reason := adoption.at.message_id_warning):
                log.warning("message ids may repeat", code="adoption_serial_ids", adoption=adoption.name, reason=reason)
            for sink in self._sinks if isinstance(adoption.at, Table) else ():
                if reason := dropped_headers_warning(adoption.at, sink):
                    log.warning(
                        "columns are lost", code="adoption_drops_headers", adoption=adoption.name, reason=reason
                    )

    def _scan_sessions(self) -> None:
        if self._mode.may_return and self._session_scan.fire():
            record_native_use(self._database, self.adoption)

    def _check_tables(self, conn: psycopg.Connection[Any]) -> None:
        is_new = self._checked != self._database.connections
        if is_new or self._table_check.is_due():
            table_checks.check(conn, self.adoption, thorough=False)
            self._checked = self._database.connections
            self._table_check.restart()
            self._sql.forget()
        if is_new:
            self._throttle = Throttle(self.adoption)  # Another server, or one that crashed, has other statistics.
            self._floor.forget()

    def _too_many(self) -> str:
        return (
            f"more than {MAX_SKIPPED:,} jobs cannot be moved (relay adopt inventory {self.adoption.name}): "
            "leave their queues or kinds out of the configuration"
        )

    def _set_trouble(self, trouble: str | None) -> None:
        if trouble is None and self.trouble is not None:
            log.info("adoption works again", code="adoption_recovered", adoption=self.adoption.name)
        elif trouble is not None and (trouble != self.trouble or self._error_log.is_due()):
            self._error_log.restart()
            log.error("jobs are not moved", code="adoption_failed", adoption=self.adoption.name, reason=trouble)
        self.trouble = trouble
