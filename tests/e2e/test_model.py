"""A short run of the randomized checker; `make model` runs a long one."""

from __future__ import annotations

import subprocess
import sys

import pytest

SEED = "3"
"""Any would do; the same one each time, so that a failure can be repeated."""
LOCK_TIME_LIMIT_S = 600.0


def run(*arguments: str) -> tuple[int, str]:
    """Run it; return its exit code and what it said. It ends its servers also where it takes too long."""
    command = [sys.executable, "-m", "tests.model", *arguments]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as process:
        try:
            said, _ = process.communicate(timeout=LOCK_TIME_LIMIT_S)
        except subprocess.TimeoutExpired:
            process.terminate()
            said, _ = process.communicate()
    return process.returncode, said


@pytest.mark.timeout(LOCK_TIME_LIMIT_S + 60)
@pytest.mark.long
def test_a_random_world_keeps_every_promise() -> None:
    code, said = run("--seeds", "1", "--seconds", "12", "--seed", SEED, "--wheels", "--keep")
    assert code == 0, said
    assert f"seed {SEED}: lost: 0" in said


@pytest.mark.timeout(LOCK_TIME_LIMIT_S + 60)
@pytest.mark.long
def test_a_bug_that_was_planted_is_found() -> None:
    """All of them: `python -m tests.model --planted`. What a bug breaks shows within a world or two."""
    code, said = run("--planted", "prior token dropped", "--seeds", "4", "--seconds", "15", "--seed", "1", "--keep")
    assert code == 0, said
    assert "second copies" in said


@pytest.mark.timeout(LOCK_TIME_LIMIT_S + 60)
@pytest.mark.long
def test_probes_that_take_only_the_oldest_messages_are_found() -> None:
    bug = "a probe always takes the oldest messages"
    code, said = run("--planted", bug, "--seeds", "1", "--seconds", "3", "--seed", "1", "--keep")
    assert code == 0, said
    assert "no progress" in said
