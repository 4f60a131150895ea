"""The send report: which calls of Celery tasks the outbox protects. docs/writing/send-report.md is its manual.

Importing this package starts the recording if OUTBOX_RELAY_REPORT names a file. It is also a plug-in for pytest.
`recorder.py` observes each send, and asks `in_django.py` or `in_sqlalchemy.py` about its transaction.
"""

import os

from relay.report.runs import (
    pytest_configure,
    pytest_runtest_call,
    pytest_sessionfinish,
    pytest_terminal_summary,
    start,
)
from relay.report.summary import FILE

__all__ = ["pytest_configure", "pytest_runtest_call", "pytest_sessionfinish", "pytest_terminal_summary"]

if os.environ.get(FILE):
    start()
