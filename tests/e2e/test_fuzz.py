"""A short run of `make fuzz`."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.fuzz.targets import TARGETS


@pytest.mark.long
@pytest.mark.timeout(900)
def test_every_parser_gives_only_documented_errors(tmp_path):
    limits = ["--inputs", "5000", "--seconds", "0"]
    argv = [sys.executable, "-m", "tests.fuzz", *limits, "--seed", "1", "--folder", tmp_path]
    done = subprocess.run(argv, cwd=Path(__file__).parents[2], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    # libFuzzer also counts the inputs that it runs again when it reloads its corpus, so it can exceed the limit.
    counts = dict(re.findall(r"(\w+): ([\d,]+) inputs, 0 findings", done.stdout))
    assert list(counts) == list(TARGETS)
    assert min(int(count.replace(",", "")) for count in counts.values()) >= 5000
