"""For each planted bug, a test of `make test` fails every time. The model checker finds its bugs only by chance."""

import os
import shutil
import subprocess
import sys

import pytest

from tests.harness.patched import ROOT, patched
from tests.harness.planted import TESTS
from tests.model.planted import PLANTS

pytestmark = [pytest.mark.long, pytest.mark.timeout(900)]

POOL = [("relay/database/pool.py", "self.last.has_lost_backend", "False")]
"""A worker overtakes its lost statement on another connection. No world has the standby that would show it."""
CHANGES = {name: plant.changes for name, plant in PLANTS.items()} | {
    "any connection after a lost one": POOL,
    "a scan floor ignores open writers": [("relay/adopt/polling/scan_floor.py", ".next, writers)", ".next, [])")],
    "a publication copy is usable too early": [
        ("sql/adopt/comparison/debezium.sql", "age(s.catalog_xmin) < age(d.xmin)", "true")
    ],
    "a transfer resends rows that still wait": [
        ("relay/adopt/polling/table_transfer.py", "if still_waiting or not", "if not")
    ],
    "a transfer in steps resends rows that still wait": [
        ("relay/adopt/polling/transfer.py", 'adapter.has("unfinished")', "False")
    ],
    "a share of no shards": [("relay/claims/shard_share.py", "max(1, nonempty_shards", "max(0, nonempty_shards")],
    "suspects stop all claims": [
        ("relay/delivery/suspects.py", "active_claim.received_at > self._quiet_until + START_WITHIN_S", "True")
    ],
}


def run_with(changes, file, name):
    """Run the cases of a test in the core tier, in a copy of the project with these changes. Return the output."""
    with patched(changes) as copy:
        for part in ("tests", "benchmarks", "release"):
            shutil.copytree(ROOT / part, copy / part, ignore=shutil.ignore_patterns("__pycache__"))
        shutil.copy(ROOT / "pyproject.toml", copy)
        alone = {name: value for name, value in os.environ.items() if not name.startswith("PYTEST_")}
        argv = [sys.executable, "-m", "pytest", "-qx", "-m", "core", f"tests/{file}::{name}"]
        environment = alone | {"PYTHONPATH": str(copy)}
        return subprocess.run(argv, cwd=copy, env=environment, capture_output=True, text=True, check=False).stdout


@pytest.mark.parametrize("bug", CHANGES)
def test_it_fails_a_core_test(bug):
    said = run_with(CHANGES[bug], *TESTS[bug])
    assert "\n1 failed" in said, said[-3000:]
