"""What the tests of the command line share."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import psycopg
import pytest

from tests.harness.command import Command, configured


def pytest_itemcollected(item: pytest.Item) -> None:
    """Tests of this folder start up to fifteen commands, each of which may take ten seconds on a busy machine."""
    if item.get_closest_marker("timeout") is None:
        item.add_marker(pytest.mark.timeout(300))


@pytest.fixture
def relay(request: pytest.FixtureRequest, relay_database_url: str, tmp_path: Path) -> Command:
    """The command with a file: the test module's `CONFIGURATION`, not applied; else `tests.harness.command.SINKS`,
    applied."""
    text: str | None = getattr(request.module, "CONFIGURATION", None)
    if text is None:
        return configured(relay_database_url, tmp_path)
    command = Command(relay_database_url, tmp_path)
    command.configure(text)
    return command


@pytest.fixture
def conn(relay_database_url: str) -> Iterator[psycopg.Connection[Any]]:
    """The application's own connection."""
    with psycopg.connect(relay_database_url, autocommit=True) as connection:
        yield connection
