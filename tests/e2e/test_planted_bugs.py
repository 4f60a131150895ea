"""For each planted bug, a test of `make test` fails every time. The model checker finds its bugs only by chance."""

import os
import shutil
import subprocess
import sys

import pytest

from tests.harness.patched import ROOT, patched
from tests.harness.planted import TESTS
from tests.harness.planted_changes import CHANGES

pytestmark = [pytest.mark.long, pytest.mark.timeout(900)]


def run_with(changes, file, name):
    """Run the cases of a test in the core tier, in a copy of the project with these changes. Return the output."""
    with patched(changes) as copy:
        for part in ("tests", "benchmarks", "release", "docs", "docker"):
            shutil.copytree(ROOT / part, copy / part, ignore=shutil.ignore_patterns("__pycache__"))
        for part in ("pyproject.toml", "README.md"):
            shutil.copy(ROOT / part, copy)
        alone = {name: value for name, value in os.environ.items() if not name.startswith("PYTEST_")}
        argv = [sys.executable, "-m", "pytest", "-qx", "-m", "core", f"tests/{file}::{name}"]
        environment = alone | {"PYTHONPATH": str(copy)}
        return subprocess.run(argv, cwd=copy, env=environment, capture_output=True, text=True, check=False).stdout


@pytest.mark.parametrize("bug", CHANGES)
def test_it_fails_a_core_test(bug):
    said = run_with(CHANGES[bug], *TESTS[bug])
    assert "\n1 failed" in said, said[-3000:]
