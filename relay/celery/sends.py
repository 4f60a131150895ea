"""Pending Celery tasks, and how they are sent outside a transaction."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any, Literal

from relay.celery import bypasses
from relay.celery.databases import database_for
from relay.celery.failures import Skipped, Unreachable
from relay.celery.pool import pool_of
from relay.celery.rows import insert
from relay.errors import ConfigError
from relay.write.calls import BATCH_ROWS
from relay.write.messages import NewRow, batches

Outcome = Literal["committed", "dropped", "alone"]
"""The outcome of a task that was sent in a transaction. "alone" means that it is sent without that transaction."""


@dataclass(frozen=True)
class Send:
    """One call of a task. The send report also creates instances without rows, to observe a transaction's outcome."""

    on_end: Callable[[Outcome], object] | None = None
    rows: Sequence[NewRow] = ()
    app: Any = None
    database: Any = None
    """The alias, URL or engine for a write outside a transaction."""
    to_broker: Callable[[], object] | None = None
    """A function that sends the task straight to the broker. None if the task's options require the outbox."""
    from_worker: bool = False
    bypass_reason: str | None = None
    """The reason why the relay could not send this task, if any. Such a task is never written to the outbox."""

    @property
    def message_id(self) -> str | None:
        return self.rows[0].message_id if self.rows else None


def rows_in(sends: Sequence[Send]) -> list[NewRow]:
    return [row for send in sends if not send.bypass_reason for row in send.rows]


def report_outcome(sends: Sequence[Send], outcome: Outcome) -> None:
    for send in sends:
        if send.on_end:
            send.on_end(outcome)


def names_in(sends: Sequence[Send]) -> list[str]:
    return [send.rows[0].kind for send in sends if send.rows]


def timeout_of(app: Any) -> float:
    """Return the setting `outbox_timeout` in seconds. Raises `ConfigError` if it is invalid."""
    setting = app.conf.get("outbox_timeout", 3)
    try:
        if 0 < (seconds := float(setting)) <= 3600:
            return seconds
    except TypeError, ValueError:
        pass
    raise ConfigError([f"outbox_timeout: expected a number of seconds above 0 and up to 3600, got {setting!r}"])


def run_standalone(app: Any, setting: Any, steps: list[Callable[[Any], Any]], *, force: bool = True) -> list[Any]:
    """Run the steps in a transaction of their own, as `Pool.run` does, on the database that `setting` names."""
    if (database := database_for(setting)) is None:
        return [step(setting) for step in steps]
    return pool_of(database).run(database, steps, timeout_of(app), force=force)


def send_standalone(sends: Sequence[Send]) -> None:
    """Write tasks in a transaction of their own. If that fails, send them straight to the broker.

    Raises:
        Unreachable: the write failed, and one of the tasks needs the outbox.
    """
    for send in sends:
        if send.bypass_reason and send.to_broker:
            bypasses.record(send.app, names_in([send]), "unfit", send.bypass_reason)
            send.to_broker()
    if not (sends := [send for send in sends if rows_in([send])]):
        return
    broker_sends = [send.to_broker for send in sends if send.to_broker]
    needs_outbox = len(broker_sends) < len(sends)
    try:
        return _write(sends, force=needs_outbox)
    except Unreachable as error:
        if needs_outbox:
            raise
        bypasses.log_traceback(sends[0].app, error)
        bypasses.record(sends[0].app, names_in(sends), error.cause, str(error))
        was_skipped = isinstance(error, Skipped)
    for sent_count, to_broker in enumerate(broker_sends):
        try:
            to_broker()
        except Exception as error:
            if not was_skipped:
                raise
            try:
                # The broker has failed, and the write was only skipped. Try the database, which may have recovered.
                return _write(sends[sent_count:], force=True)
            except Unreachable:
                raise error from None


def _write(sends: Sequence[Send], *, force: bool) -> None:
    parts = batches(rows_in(sends), BATCH_ROWS)
    steps: list[Any] = [partial(insert, rows=part, require_transaction=False) for part in parts]
    run_standalone(sends[0].app, sends[0].database, steps, force=force)
