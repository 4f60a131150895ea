"""A short run of `make soak`."""

import subprocess
import sys
from importlib.metadata import entry_points
from pathlib import Path

import pytest


@pytest.mark.long
@pytest.mark.timeout(1500)
def test_every_sink_survives_some_minutes_of_faults(tmp_path):
    argv = [sys.executable, "-m", "tests.soak", "--hours", "0.04", "--seed", "2591", "--keep", "--folder", tmp_path]
    with subprocess.Popen(argv, cwd=Path(__file__).parents[2]) as soak:
        try:
            assert soak.wait() == 0
        finally:
            soak.terminate()  # Unlike a kill, it lets the run stop its servers.
    configuration = (tmp_path / "soak/relay-1.toml").read_text()
    ours = {one.name for one in entry_points(group="outbox_relay.sinks") if one.module.startswith("sinks.")}
    assert {name for name in ours if f'type = "{name}"' not in configuration} == {"memory"}
