"""A local sink that runs `local_handlers`, and what the handlers noted."""

import json
from typing import Any

import pytest

from tests.harness.local_handlers import FOLDER, notes
from tests.harness.outbox import Outbox
from tests.harness.patched import ROOT
from tests.servers.base import wait_until

WORK = {"Work": "tests.harness.local_handlers:work", "WorkAsync": "tests.harness.local_handlers:work_async"}
both_executors = pytest.mark.parametrize("executor", ["thread", "process"])


def configure(outbox: Outbox, handlers: dict[str, str] | None = None, **keys: Any) -> None:
    """One sink of local handlers, by default claims of one."""
    jobs = {"type": "local", "handlers": handlers or WORK, "batch_messages": keys.get("concurrency", 1), **keys}
    outbox.configure({"jobs": jobs})
    outbox.environment |= {FOLDER: str(outbox.folder), "PYTHONPATH": str(ROOT)}


def job(outbox: Outbox, kind: str = "Work", **steps: Any) -> int:
    """Write one message, whose handler will do this; its id."""
    (message_id,) = outbox.insert(kind=kind, payload=json.dumps([steps]))
    return message_id


def ids(outbox: Outbox, what: str) -> list[int]:
    return [note["id"] for note in notes(outbox.folder, what)]


def wait_for(outbox: Outbox, what: str, count: int = 1, timeout: float = 40.0) -> None:
    wait_until(lambda: len(ids(outbox, what)) >= count, timeout=timeout, what=f"{count} times {what}")


def dead(outbox: Outbox) -> dict[int, tuple[int, str]]:
    """Attempts and error of each dead message, by id."""
    return {row[0]: row[1:] for row in outbox.sql("select id, attempts, error from relay.dead")}
