"""A local sink that runs decorated jobs, such as those of `hosted_jobs`, and what the jobs noted."""

import json
import socket

from tests.harness.local_handlers import FOLDER, notes
from tests.harness.patched import ROOT

HOOKS = {key: f"tests.harness.hosted_jobs:{key}" for key in ("on_start", "on_stop", "on_error", "on_dead")}
KINDS = ("plain", "awaited")
SECRET = "of-the-payload\nforged line"
JOBS = ["tests.harness.unruly_jobs", "tests.harness.hosted_jobs"]


def configure(outbox, **keys):
    """One local sink. A test that writes a job of each of `KINDS` covers threads and tasks, or both in processes."""
    sink = {"type": "local", "jobs": ["tests.harness.hosted_jobs"], "concurrency": 4, "batch_messages": 100, **keys}
    outbox.configure({"jobs": sink})
    outbox.environment |= {FOLDER: str(outbox.folder), "PYTHONPATH": str(ROOT)}


def job(outbox, kind, do="nothing", **columns):
    return outbox.insert(kind=kind, payload=json.dumps({"do": do, "secret": SECRET}), **columns)[0]


def story(outbox, number):
    return [one["what"] for one in notes(outbox.folder) if one["id"] == number]


def numbers(outbox, word):
    """The process ids or ports that jobs have written down after this word."""
    return [int(one["what"].split()[1]) for one in notes(outbox.folder) if one["what"].startswith(f"{word} ")]


def release(port):
    socket.create_connection(("127.0.0.1", port)).close()


def write(outbox, kind, *arguments):
    return outbox.insert(kind=kind, payload=json.dumps(arguments))[0]
