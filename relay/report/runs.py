"""Starts the recording, and ends a run of pytest or of Django's test runner with the summary."""

import os
import sys
import tempfile
from functools import cache
from importlib.util import find_spec
from typing import Any

from relay.errors import UsageError
from relay.report import summary
from relay.report.summary import FAIL, FILE


class Run:
    """The part of the report that is written from now on. Raises `UsageError` if a variable is invalid."""

    def __init__(self) -> None:
        self._forbidden = summary.outcomes_in(os.environ.get(FAIL, ""))
        # Child processes may have another working directory.
        self.path = os.environ[FILE] = os.path.abspath(os.environ[FILE])
        try:
            with open(self.path, "ab") as file:
                self._offset = file.tell()
        except OSError as error:
            raise UsageError(f"{FILE}: cannot write to {self.path}: {error.strerror}") from None

    def result(self) -> tuple[str, bool]:
        """Return the summary, and whether it fails the run."""
        sites = summary.by_site(summary.read(self.path, self._offset))
        return summary.text(sites, self._forbidden), bool(summary.failures(sites, self._forbidden))


@cache
def start() -> Run:
    run = Run()
    if find_spec("celery"):
        from relay.report import recorder

        recorder.install(run.path)
    if "django.test.runner" in sys.modules or ("test" in sys.argv and "django" in sys.modules):
        _extend_djangos_runner(run)
    return run


def _extend_djangos_runner(run: Run) -> None:
    from django.test.runner import DiscoverRunner

    original = DiscoverRunner.suite_result

    def suite_result(*args: Any, **kwargs: Any) -> Any:
        text, failed = run.result()
        sys.stderr.write(f"\n{text}\n")
        return original(*args, **kwargs) + failed

    DiscoverRunner.suite_result = suite_result


def pytest_configure(config: Any) -> None:
    if not os.environ.get(FILE):
        folder = tempfile.TemporaryDirectory()
        config.add_cleanup(folder.cleanup)
        os.environ[FILE] = os.path.join(folder.name, "sends.jsonl")
    try:
        start()
    except UsageError as error:
        raise sys.modules["pytest"].UsageError(str(error)) from None


def pytest_runtest_call() -> None:
    if module := sys.modules.get("relay.report.in_sqlalchemy"):
        module.forget()


def pytest_sessionfinish(session: Any) -> None:
    if not hasattr(session.config, "workerinput") and not session.exitstatus and start().result()[1]:
        session.exitstatus = 1


def pytest_terminal_summary(terminalreporter: Any) -> None:
    terminalreporter.section("send report")
    terminalreporter.line(start().result()[0])
