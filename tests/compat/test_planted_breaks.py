"""The tests of this folder fail for a break that is planted in a copy of the product."""

import os
import subprocess
import sys

import pytest

from tests.compat.releases import ROOT
from tests.harness.patched import patched
from tests.harness.planted_breaks import BREAKS

pytestmark = [pytest.mark.long, pytest.mark.timeout(900)]


@pytest.mark.parametrize(("test", "patch"), BREAKS.values(), ids=BREAKS)
def test_it_is_found(test, patch, tmp_path):
    with patched([patch]) as copy:
        # Releases inherit PYTHONPATH too, and must keep their own code.
        only_here = f"import sys\nif sys.prefix == {sys.prefix!r}:\n    sys.path.insert(0, {str(copy)!r})\n"
        (tmp_path / "sitecustomize.py").write_text(only_here)
        argv = [sys.executable, "-P", "-m", "pytest", "-q", "--import-mode=append", f"tests/compat/{test}"]
        alone = {name: value for name, value in os.environ.items() if not name.startswith("PYTEST_")}
        done = subprocess.run(
            argv, cwd=ROOT, env=alone | {"PYTHONPATH": str(tmp_path)}, capture_output=True, text=True, check=False
        )
    assert "\n1 failed in " in done.stdout, done.stdout[-3000:]
