"""Real servers as fixtures, and the markers that put a test into its tier."""

from __future__ import annotations

import gc
import os
import signal
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.servers import forked
from tests.servers.base import ServerUnavailable, asked_for
from tests.servers.given import take_from_environment

pytest_plugins = [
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
NOT_FROM_WHEELS = {"kafka", "schema_registry", "elasticmq", "docker", "rabbitmq", "nats"}
"""Fixtures that need more than Python packages."""
FAST = (
    "unit/", "contract/test_contract.py", "contract/test_local_contract.py", "contract/adopt/test_table.py",
    "integration/claims/", "integration/order/test_claims.py", "integration/order/test_stuck_keys.py",
    "integration/messages/test_cancel.py", "integration/messages/test_expiry.py", "integration/write/test_routing.py",
    "integration/write/test_dedupe.py", "integration/process/test_worker.py", "integration/process/test_delivery.py",
    "integration/redis/test_fence.py", "integration/redis/test_stream.py", "integration/redis/test_sidekiq.py",
    "e2e/test_cli_apply.py", "e2e/test_cli_dead.py", "e2e/test_cli_write.py",
)  # fmt: skip
"""The tests of `make test-fast`, without those that are marked `full` or `long`."""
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


@pytest.fixture(autouse=True)
def _only_announced_downloads(request: pytest.FixtureRequest) -> Iterator[None]:
    yield
    unlisted = asked_for.copy()
    asked_for.clear()
    if unlisted and not request.node.get_closest_marker("long"):
        from tests.downloads import LISTED

        assert not unlisted - LISTED, "mark the test `long`, or list its download in tests/downloads.py"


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


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Mark every test by its folder, by whether wheels bring its servers, and by whether it is in the fast tier."""
    begun = set()
    for item in items:
        path = item.path.relative_to(TESTS)
        if item.get_closest_marker("one_case") and not item.get_closest_marker("long"):
            function = item.nodeid.partition("[")[0]
            if function in begun:
                item.add_marker("long")
            begun.add(function)
        item.add_marker(path.parts[0])
        if NOT_FROM_WHEELS & set(getattr(item, "fixturenames", ())):
            item.add_marker("full")
        if path.as_posix().startswith(FAST) and not {"full", "long"} & {mark.name for mark in item.iter_markers()}:
            item.add_marker("fast")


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
        terminalreporter.line("`make test-fast` runs what needs only Python wheels.")
