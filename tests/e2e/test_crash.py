"""A short crash test; `make crash` runs a long one."""

from __future__ import annotations

import subprocess
import sys

import pytest

from tests.servers.postgres import DEFAULT_VERSION, OLDEST_VERSION


@pytest.mark.timeout(900)
@pytest.mark.one_case
@pytest.mark.parametrize(
    "options",
    ["--kills 9 --seed 1 --rate 60 --snapshot --sinks jobs,keys,kafka-once,sqs,hooks-keys", "--kills 12 --rate 150"],
    ids=["one seed", "all sinks"],
)
def test_relays_that_are_killed_lose_double_and_disorder_nothing(options: str) -> None:
    run(options)


@pytest.mark.timeout(900)
@pytest.mark.one_case
@pytest.mark.parametrize("version", [DEFAULT_VERSION, OLDEST_VERSION])
def test_a_bridge_on_the_sql_path_loses_doubles_and_disorders_nothing(version: int) -> None:
    run(f"--kills 6 --seed 2 --rate 100 --sinks jobs,keys,kafka-once --bridge --postgres {version}")


def run(options: str) -> None:
    command = [sys.executable, "-m", "tests.crash", *options.split(), "--keep"]
    done = subprocess.run(command, check=False, capture_output=True, text=True, timeout=880)
    assert done.returncode == 0, done.stdout + done.stderr
    assert "kafka-once: lost: 0" in done.stderr
