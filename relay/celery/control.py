"""Celery's remote control, which also lists, revokes and purges the tasks in the outbox.

Workers forget a revoked id after three hours, or when they restart. A task can wait in the outbox for much longer.
"""

import sys
from collections.abc import Collection, Iterator, Mapping
from functools import partial
from typing import Any, Final, NamedTuple

from celery.app import control
from celery.utils.functional import maybe_list
from kombu.utils.json import loads

from relay.basics.statements import statement
from relay.celery import transactions
from relay.celery.bypasses import log
from relay.celery.failures import Unreachable
from relay.celery.joined import cancel_on
from relay.celery.rows import message_id_of
from relay.celery.sends import run_standalone
from relay.errors import ConfigError
from relay.write.connections import SqlCall, run_sync

NODE: Final = "outbox"
"""The name under which the outbox appears among the workers."""
_CANCELS_PER_COMMIT: Final = 50
"""Each cancellation is a subtransaction, and more than 64 in one transaction slow the whole server."""


class _PendingTask(NamedTuple):
    """A task in the outbox."""

    sink: str
    queue: str
    is_scheduled: bool
    headers: dict[str, Any]
    payload: str | None


class Control(control.Control):
    """The class of `app.control`, which `AsyncResult.revoke`, `celery control` and `celery inspect` call too."""

    def broadcast(self, command: str, arguments: Any = None, *more: Any, **options: Any) -> Any:
        """Send a command to the workers. Commands that revoke tasks or list scheduled tasks also cover the outbox."""
        if command == "revoke" and arguments and self.app._uses_outbox():
            ids = [str(task_id) for task_id in maybe_list(arguments.get("task_id")) or []]
            are_all_cancelled = bool(ids) and self._revoke(ids) == len(ids)
            needs_workers = arguments.get("terminate") or options.get("reply")
            if are_all_cancelled and not needs_workers:
                return None
        elif command == "revoke_by_stamped_headers" and arguments:
            stamps = arguments["headers"]
            if not isinstance(stamps, Mapping):
                stamps = dict(stamp.split("=", 1) for stamp in stamps)
            self._revoke([task.headers["id"] for task in _pending_tasks(self.app) if _has_stamp(task, stamps)])
        replies = super().broadcast(command, arguments, *more, **options)
        is_for_all = not (any(more) or options.get("destination") or options.get("pattern"))
        if command == "scheduled" and options.get("reply") and is_for_all:
            return [*(replies or ()), *self._scheduled_replies(options.get("callback"))]
        return replies

    def purge(self, connection: Any = None) -> int:
        """Discard the waiting tasks, in the outbox and in the broker, and return their number."""
        is_app_broker = connection is None or not self.app._is_another_broker(connection)
        discarded = self._purge_outbox(self.app.amqp.queues.consume_from) if is_app_broker else 0
        return discarded + int(super().purge(connection) or 0)

    discard_all = purge

    def _scheduled_replies(self, callback: Any) -> list[dict[str, Any]]:
        """Return the outbox's reply to the command `scheduled`, if it has such tasks."""
        if not (tasks := [_as_scheduled(task) for task in _pending_tasks(self.app, only_scheduled=True)]):
            return []
        if callback:
            callback({NODE: tasks})
        return [{NODE: tasks}]

    def _purge_outbox(self, queues: Collection[str]) -> int:
        app = self.app
        if not (tasks := [task for task in _pending_tasks(app) if task.queue in queues]):
            return 0
        if any(task.is_scheduled for task in tasks):
            # With plain Celery, a running worker has taken the scheduled tasks of its queues, so a purge spares them.
            served_queues = self._served_queues(queues)
            tasks = [task for task in tasks if not (task.is_scheduled and task.queue in served_queues)]
        # Another application may have a queue of the same name on another broker.
        app.loader.import_default_modules()
        sinks = {task.sink for task in tasks if task.headers["task"] in app.tasks}
        if app_sink := app.conf.get("outbox_sink"):
            sinks = {app_sink}
        cancelled = list(self._cancel_standalone([task.headers["id"] for task in tasks if task.sink in sinks]))
        if remaining_count := len({task.headers["id"] for task in tasks}) - len(cancelled):
            text = "a purge has left %d tasks in the outbox: see `relay messages list`"
            log.warning(text, remaining_count, extra={"code": "task_not_cancelled"})
        return len(cancelled)

    def _served_queues(self, queues: Collection[str]) -> Collection[str]:
        """Return the queues that have a worker; or all `queues`, if the workers cannot be asked."""
        broker = self.app.producer_pool.connections.connection
        if not self.app.conf.worker_enable_remote_control or broker.transport.driver_type == "sqs":
            return queues
        return {
            queue["name"]
            for served_queues in (self.inspect().active_queues() or {}).values()
            for queue in served_queues
        }

    def _revoke(self, task_ids: list[str]) -> int:
        """Cancel tasks, in the current transaction if possible. Return the number of cancelled tasks."""
        try:
            tasks = transactions.in_transaction(self.app)
        except ConfigError:
            tasks = None
        count = 0
        undecided_ids = []
        for task_id in task_ids:
            if tasks is None:
                undecided_ids.append(task_id)
                continue
            cancelled = tasks.cancel(str(message_id_of(task_id)))
            if cancelled is None:
                undecided_ids.append(task_id)
            elif cancelled:
                count += 1
                if hasattr(tasks.conn, "on_commit"):
                    tasks.conn.on_commit(partial(self._mark_revoked, task_id))
                else:
                    self._mark_revoked(task_id)
        for task_id in self._cancel_standalone(undecided_ids):
            count += 1
            self._mark_revoked(task_id)
        return count

    def _cancel_standalone(self, task_ids: list[str]) -> Iterator[str]:
        """Cancel tasks, and yield the ids of those that were waiting."""
        for start in range(0, len(task_ids), _CANCELS_PER_COMMIT):
            chunk = task_ids[start : start + _CANCELS_PER_COMMIT]
            steps: list[Any] = [partial(cancel_on, message_id=str(message_id_of(task_id))) for task_id in chunk]
            try:
                results = run_standalone(self.app, transactions.standalone_database(self.app), steps)
            except (ConfigError, Unreachable) as error:
                text = "task %s and %d more are not cancelled in the outbox: %s"
                log.warning(text, chunk[0], len(task_ids) - start - 1, error, extra={"code": "task_not_cancelled"})
                return
            yield from (task_id for task_id, cancelled in zip(chunk, results, strict=True) if cancelled)

    def _mark_revoked(self, task_id: str) -> None:
        """Store the state REVOKED, as a worker would."""
        try:
            self.app.backend.mark_as_revoked(task_id, reason="revoked")
        except Exception as error:  # noqa: BLE001 - each backend has errors of its own, and the task is cancelled
            text = "task %s is cancelled, but its state was not stored (%s)"
            log.warning(text, task_id, type(error).__name__, extra={"code": "task_state_not_stored"})


def extend_purge_command() -> None:
    """Make the command `celery purge` cover the outbox. That command does not call `Control.purge`."""
    if (module := sys.modules.get("celery.bin.purge")) is None:
        return
    original = module.purge.callback

    def purge(**options: Any) -> None:
        original(**options)  # The original command asks for confirmation, so it must run first.
        context = module.click.get_current_context().obj
        if isinstance(context.app.control, Control):
            queues = set(options["queues"] or context.app.amqp.queues) - set(options["exclude_queues"] or ())
            if count := context.app.control._purge_outbox(queues):
                context.echo(f"Tasks purged from the outbox: {count}.")

    module.purge.callback = purge


def _pending_tasks(app: Any, *, only_scheduled: bool = False) -> Iterator[_PendingTask]:
    """Yield the committed tasks in the outbox. They have a payload only with `only_scheduled`."""
    if not app._uses_outbox():
        return
    prefix = app.conf.broker_transport_options.get("global_keyprefix", "")
    call = SqlCall(
        statement("celery/celery/waiting_tasks"), {"prefix": prefix, "scheduled": only_scheduled}, returns_rows=True
    )
    try:
        read = partial(run_sync, calls=[call], require_transaction=False)
        ((rows,),) = run_standalone(app, transactions.standalone_database(app), [read])
    except (ConfigError, Unreachable) as error:
        text = "the tasks in the outbox are left out: %s. Reading them needs SELECT on relay.outbox"
        log.warning(text, error, extra={"code": "tasks_not_listed"})
        return
    for sink, queue, is_scheduled, headers, payload in rows:
        yield _PendingTask(sink, queue, is_scheduled, loads(headers), payload)


def _has_stamp(task: _PendingTask, filters: Mapping[str, Any]) -> bool:
    stamps = task.headers.get("stamps") or {}
    for name in filters:
        for value in maybe_list(filters[name]) or ():
            task_values = maybe_list(stamps.get(name)) or ()
            if value in task_values:
                return True
    return False


def _as_scheduled(task: _PendingTask) -> dict[str, Any]:
    """Return a task in the form of a worker's answer. Arguments that are not JSON are shown as text."""
    headers = task.headers
    args, kwargs = loads(task.payload)[:2] if task.payload else (headers.get("argsrepr"), headers.get("kwargsrepr"))
    request = {
        "id": headers["id"],
        "name": headers.get("shadow") or headers["task"],
        "type": headers["task"],
        "args": args,
        "kwargs": kwargs,
        "hostname": NODE,
        "time_start": None,
        "acknowledged": False,
        "delivery_info": {"exchange": "", "routing_key": task.queue, "priority": None, "redelivered": False},
        "worker_pid": None,
    }
    return {"eta": headers.get("eta"), "priority": 6, "request": request}
