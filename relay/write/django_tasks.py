"""The message that a task of Django's tasks framework becomes, from our backend or from an adopted table.

Its kind is the task's import path. Its payload is an object with `args`, `kwargs` and `task`, which has the task's
`id`, `backend`, `queue_name`, `priority`, `run_after` and `enqueued_at`. `relay/django/task_runner.py` runs it.
"""

from typing import Any, Final

MARKER: Final = "django_task"
"""The Celery task header by which a worker recognizes a Django task. It holds the import path."""


def headers_of(path: str, task_id: str, queue_name: str) -> dict[str, Any]:
    """Return the message's headers.

    Django's queue "default" becomes None, so that the sink uses its own default queue, such as "celery".
    """
    queue = None if queue_name == "default" else queue_name
    return {"queue": queue, "celery": {"headers": {"id": task_id, MARKER: path}}}
