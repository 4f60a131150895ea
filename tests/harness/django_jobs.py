"""The jobs and tasks of the sample Django project: how to run them, and what they note."""

import json

SINK = """
[sinks.jobs]
type = "local"
jobs = ["library.jobs"]
on_stop = "library.jobs:on_stop"
max_attempts = 1
executor = "{}"

[[routes]]
kind = "*"
sink = "jobs"
"""
ENQUEUE = "import django; django.setup(); import shop.enqueue"


def expected_notes(task_id):
    """What the tasks of `shop/enqueue.py` note."""
    described = {"id": task_id, "args": [[1, 2.5], "ü"], "kwargs": {"task": {"a": None}}, "options": ["mail", 7, 2024]}
    failed = {"failed": "fail", "error": "builtins.KeyError"}
    return in_order([{**described, "attempt": 1, "status": "RUNNING"}, failed, {"queried": 42}, {"awaited": "me"}])


def in_order(notes):
    return sorted(notes, key=json.dumps)
