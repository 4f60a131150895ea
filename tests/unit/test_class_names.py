"""On a job's way from its writer to its settle, no two classes share a name. So a search for a name finds one class."""

import re
from collections import defaultdict

from tests.harness.patched import ROOT

WAY = (
    "relay/jobs/*.py", "relay/write/*.py", "relay/claims/**/*.py", "relay/delivery/**/*.py", "relay/process/*.py",
    "relay/python_jobs/consuming/*.py",
    "relay/maintenance/*.py", "relay/runtime/*.py", "sinks/*.py", "sinks/contract/*.py", "sinks/runtime/**/*.py",
    "sinks/local/**/*.py", "sinks/*/source.py", "sinks/**/reading.py", "sinks/kafka/client.py",
    "sinks/kafka/membership.py", "sinks/kafka/progress.py",
)  # fmt: skip
RELEASED_TWICE = {"Message", "Retry", "Reject", "Defer"}
"""`sinks.base` has these names for sinks, and `sinks.local` for handlers. Both modules are public."""


def test_no_two_classes_on_the_way_of_a_job_share_a_name():
    files_by_name = defaultdict(set)
    for pattern in WAY:
        files = list(ROOT.glob(pattern))
        assert files, f"{pattern} has moved"
        for file in files:
            for name in re.findall(r"(?m)^ *class _*(\w+)[(:]", file.read_text()):
                files_by_name[name].add(str(file.relative_to(ROOT)))
    assert [len(files_by_name.pop(name)) for name in RELEASED_TWICE] == [2] * len(RELEASED_TWICE)
    assert {name: files for name, files in files_by_name.items() if len(files) > 1} == {}
