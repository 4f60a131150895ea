"""Real servers as fixtures, and the settings of a test run."""

from __future__ import annotations

import gc
import os
import signal
import sys
from collections.abc import Generator, Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.servers import base, forked
from tests.servers.base import ServerUnavailable
from tests.servers.given import given, take_from_environment

pytest.register_assert_rewrite("tests.harness", "tests.kubernetes")

pytest_plugins = [
    "tests.harness.tiers",
    "tests.harness.isolation",
    "tests.harness.crashes",
    "tests.servers.postgres",
    "tests.servers.standby",
    "tests.servers.profile",
    "tests.servers.redis",
    "tests.servers.elasticmq",
    "tests.servers.sqs_stub",
    "tests.servers.webhooks",
    "tests.servers.moto",
    "tests.harness.dashboard",
    "tests.harness.ordered",
    "tests.harness.outbox",
    "tests.security.roles",
    "tests.servers.kafka",
    "tests.servers.schema_registry",
    "tests.servers.docker",
    "tests.servers.rabbitmq",
    "tests.servers.nats",
]

TESTS = Path(__file__).parent
MEASURED = ("e2e/test_cli", "e2e/test_demo", "e2e/test_local", "integration/adopt", "integration/process")
"""Tests whose processes count for coverage. The others run the same code, and measuring makes each start expensive."""
missing: dict[str, str] = {}
"""Servers that could not be had, and the packages that bring them."""


@pytest.fixture(autouse=True, scope="module")
def _coverage_of_processes(request: pytest.FixtureRequest) -> Iterator[None]:
    with pytest.MonkeyPatch.context() as patch:
        if not request.path.relative_to(TESTS).as_posix().startswith(MEASURED):
            patch.delenv("COVERAGE_PROCESS_CONFIG", raising=False)
        yield


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item: pytest.Item) -> None:
    # These modules are or import plug-ins, which pytest must import first.
    from tests.harness.downloads import ALLOWED
    from tests.harness.tiers import tier_of

    # The long tier repeats the tests of other tiers with a version that those do not download.
    base.allowed_downloads = None if given("RABBITMQ_VERSION") else ALLOWED.get(tier_of(item))


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--real-processes", action="store_true", help="start each command anew, not as a fork")


def pytest_unconfigure() -> None:
    forked.stop()


def pytest_configure(config: pytest.Config) -> None:
    forked.enabled = sys.platform == "linux" and not config.getoption("--real-processes")
    os.environ["AWS_EC2_METADATA_DISABLED"] = "true"
    if hasattr(config, "workerinput") or not getattr(config.option, "numprocesses", None):
        # Not in the process that only starts those which test: they would not inherit it.
        take_from_environment()
    # As Control-C does, so that the fixtures stop their servers when a CI system ends the run. And Control-C itself: a
    # shell's background job ignores it, and so would every command that a test starts and interrupts.
    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, signal.default_int_handler)


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, object, object]:
    gc.disable()  # Importing the tests creates many objects and little garbage.
    try:
        return (yield)
    finally:
        gc.enable()


def pytest_collection_finish() -> None:
    # A garbage collection over all modules and tests would stop this process's servers for too long.
    gc.collect()
    gc.freeze()


def pytest_exception_interact(call: pytest.CallInfo[object]) -> None:
    error = call.excinfo.value if call.excinfo else None
    if isinstance(error, ServerUnavailable):
        missing[error.server] = error.package


def pytest_sessionfinish(session: pytest.Session) -> None:
    """Where several processes test at once, tell the one that sums up."""
    output = getattr(session.config, "workeroutput", None)
    if output is not None:
        output["missing"] = missing


@pytest.hookimpl(optionalhook=True)
def pytest_testnodedown(node: Any) -> None:
    missing.update(getattr(node, "workeroutput", {}).get("missing", {}))


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    """Say in one place what a person would install."""
    if missing:
        terminalreporter.section("servers that cannot be had here")
        for server, package in sorted(missing.items()):
            terminalreporter.line(f"{server}: {package}")
