"""For each bug that the model checker plants, a test of CI fails every time. The checker only finds it by chance."""

import os
import shutil
import subprocess
import sys

import pytest

from tests.harness.patched import ROOT, patched
from tests.model.planted import PLANTS

pytestmark = [pytest.mark.long, pytest.mark.timeout(900)]

POOL = [("relay/database/pool.py", "user.last.has_lost_backend", "False")]
"""A worker overtakes its lost statement on another connection. Only a standby that is away shows it, and worlds have none."""
CHANGES = {name: plant.changes for name, plant in PLANTS.items()} | {"any connection after a lost one": POOL}
TESTS = {}
"""By bug, a test that fails with it."""


def run_with(changes, *tests):
    """Run those of these tests that CI runs, in a copy of the project with these changes. Return pytest's output."""
    with patched(changes) as copy:
        for part in ("tests", "benchmarks", "release"):
            shutil.copytree(ROOT / part, copy / part, ignore=shutil.ignore_patterns("__pycache__"))
        shutil.copy(ROOT / "pyproject.toml", copy)
        alone = {name: value for name, value in os.environ.items() if not name.startswith("PYTEST_")}
        argv = [sys.executable, "-m", "pytest", "-qx", "-m", "not long", *(f"tests/{test}" for test in tests)]
        environment = alone | {"PYTHONPATH": str(copy)}
        return subprocess.run(argv, cwd=copy, env=environment, capture_output=True, text=True, check=False).stdout


@pytest.mark.parametrize("bug", CHANGES)
def test_it_fails_a_test_of_ci(bug):
    said = run_with(CHANGES[bug], TESTS[bug])
    assert "\n1 failed" in said, said[-3000:]
