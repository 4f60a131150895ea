"""The handler by which a local sink runs Django's tasks: `"relay.django.local:run_task"`."""

from traceback import walk_tb

import django
from django.apps import apps

from relay.django import task_runner
from sinks.local import Defer, JobFailure, Message, Reject

if not apps.ready:  # The application may name its settings only when it is imported.
    django.setup()


def run_task(message: Message) -> None:
    """Run the task that the message's kind names. An exception of the task counts as a failed attempt."""
    match message.payload if message.body is None else None:
        case {"args": list(), "kwargs": dict(), "task": dict()}:
            pass
        case _:
            raise Reject("expected the payload of a Django task, with args, kwargs and task")
    try:
        task = task_runner.find_task(message.kind)
    except ImportError as error:
        # During a deployment, a relay with the new code will run the task later.
        raise Defer(f"the task cannot be imported: {error}") from error
    except task_runner.NotATask as error:
        raise Reject(str(error)) from error
    try:
        task_runner.run(task, message.payload, message.attempts - 1)
    except TypeError as error:
        # If the task never began, the traceback has only the framework's frames, which do not say what is wrong.
        modules = [frame.f_globals.get("__name__") for frame, _ in walk_tb(error.__traceback__)]
        if task.func.__module__ in modules:
            raise
        raise JobFailure(f"TypeError in the call of {message.kind}: its arguments may have changed") from error
