"""Adapts a result backend to tasks that wait in the outbox."""

from collections.abc import Iterator
from contextvars import ContextVar
from functools import partial
from typing import Any, Final

from celery import exceptions
from celery.backends.rpc import RPCBackend
from kombu.common import maybe_declare
from kombu.utils.compat import detect_environment

from relay.basics.private_api import private_api
from relay.celery import transactions
from relay.celery.background import background_of
from relay.celery.producer import OutboxProducer, is_sending_group
from relay.celery.rows import message_id_of
from relay.errors import UsageError

with private_api("celery"):
    from celery._state import task_join_will_block

ends_chord: Final = ContextVar("outbox_ends_chord", default=False)
"""True while a backend records that a chord's member has finished. After the last member, it sends the body."""


class NotCommitted(UsageError, exceptions.TimeoutError):
    """The caller waits for a task that its own transaction has not committed.

    The class is also Celery's `TimeoutError`, so code that handles a timeout still works.
    """


def adapt(backend: Any) -> None:
    if "on_task_call" in vars(backend):
        return
    backend.on_task_call = partial(_on_task_call, backend, backend.on_task_call)
    # With gevent, results are pushed to callbacks although nobody waits, so a group must subscribe at the call.
    if backend.is_async and not isinstance(backend, RPCBackend) and detect_environment() == "default":
        backend.add_pending_result = partial(_subscribe_unless_in_group, backend.add_pending_result)
        backend.iter_native = partial(_subscribe_to_members, backend, backend.iter_native)
    for name in "wait_for_pending", "iter_native":
        if hasattr(backend, name):
            setattr(backend, name, partial(_wait, backend.app, getattr(backend, name)))


def watch_chords(sender: Any, **_: Any) -> None:
    """Have the backend of a task that is about to run set `ends_chord`."""
    backend = sender.backend
    if "on_chord_part_return" not in vars(backend):
        backend.on_chord_part_return = partial(_on_chord_part_return, backend.on_chord_part_return)


def _on_chord_part_return(original: Any, *args: Any, **kwargs: Any) -> Any:
    token = ends_chord.set(True)
    try:
        return original(*args, **kwargs)
    finally:
        ends_chord.reset(token)


def _on_task_call(backend: Any, original: Any, producer: Any, task_id: str) -> Any:
    """Avoid contacting the result backend when a task is written to the outbox. Its Redis is often the broker too.

    The Redis backend would subscribe to the result, which `AsyncResult.get` does anyway. The backend `rpc` declares its
    reply queue, which must exist before a worker answers.
    """
    if not (isinstance(producer, OutboxProducer) and backend.is_async):
        return original(producer, task_id)
    if isinstance(backend, RPCBackend) and not task_join_will_block():
        queue = backend.binding
        background = background_of(backend.app)
        background.add(lambda kombu_producer: maybe_declare(queue(kombu_producer.channel)))
        background.wait()
    return None


def _subscribe_unless_in_group(original: Any, result: Any, weak: bool = False, **options: Any) -> Any:
    return result if weak and is_sending_group() else original(result, weak=weak, **options)


def _subscribe_to_members(backend: Any, original: Any, group: Any, *args: Any, **kwargs: Any) -> Any:
    backend.add_pending_results([member for member in group.results if not hasattr(member, "results")], weak=True)
    return original(group, *args, **kwargs)


def _wait(app: Any, original: Any, result: Any, *args: Any, **kwargs: Any) -> Any:
    if tasks := transactions.in_transaction(app):
        tasks.before_wait()
    if tasks and not tasks.uncommitted().isdisjoint(_message_ids(result)) and not result.ready():
        raise NotCommitted(
            "this task cannot run before the transaction that sent it commits: "
            "wait for its result after the commit, or send it with outbox=False"
        )
    return original(result, *args, **kwargs)


def _message_ids(result: Any) -> Iterator[str]:
    """Yield the message ids of a result's task, and of the tasks that it depends on."""
    while result is not None:
        yield str(message_id_of(str(getattr(result, "id", ""))))
        for member in getattr(result, "results", None) or ():
            yield from _message_ids(member)
        result = getattr(result, "parent", None)
