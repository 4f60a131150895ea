"""An interrupt lands only at a safe place, and yet stops whatever spins. The checks are in
`tests/harness/interrupted.py`."""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.harness.interrupted import CHECKS
from tests.servers.packages import conda_program
from tests.servers.pythons import DEBIAN_SUITES, find_python

ROOT = Path(__file__).parents[3]


@pytest.mark.parametrize("check", CHECKS, ids=lambda check: check.__name__)
@pytest.mark.system  # Too slow for the core tier.
def test_with_this_python(check):
    # On Python 3.11, the checks would replace the trace function of a debugger or of coverage.
    program = f"from tests.harness.interrupted import {check.__name__} as check; check()"
    subprocess.run([sys.executable, "-c", program], cwd=ROOT, check=True)


@pytest.mark.long
@pytest.mark.parametrize("version", ["3.12", *DEBIAN_SUITES])
def test_with_later_pythons(version):
    """They have other bytecode, and `sys.monitoring`."""
    python = find_python(version) if version in DEBIAN_SUITES else conda_program("python", "python", version)
    subprocess.run([python, "-m", "tests.harness.interrupted", "2000"], cwd=ROOT, check=True)
