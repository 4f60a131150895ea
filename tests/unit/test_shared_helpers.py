"""Tests share helpers through the harness, so that a test module can be changed or removed on its own."""

import re

import pytest

from tests.harness.patched import ROOT

IMPORT = re.compile(r"^ *((?:from [\w.]+ )?import (?:\([^)]*\)|[\w., ]+))", re.MULTILINE)
"""Also finds the imports of programs that a test holds as text, and is much faster than parsing every file."""


def imports_of_tests(source):
    statements = IMPORT.findall(re.sub(r"#.*", "", source))
    return [statement for statement in statements if re.search(r"\btest_", statement)]


def test_no_module_imports_a_test_module():
    paths = [path for folder in ("tests", "benchmarks", "release") for path in (ROOT / folder).rglob("*.py")]
    assert len(paths) > 100
    found = [f"{path.relative_to(ROOT)}: {one}" for path in paths for one in imports_of_tests(path.read_text())]
    assert not found, "Move what is shared to tests/harness/"


@pytest.mark.parametrize(
    ("source", "is_found"),
    [
        ("from tests.e2e.test_jobs import job", True),
        ("from tests.e2e import (\n    conftest,\n    test_jobs,\n)", True),
        ("def late():\n    import tests.e2e.test_jobs as jobs", True),
        ("from . import test_jobs", True),
        ("from tests.harness.cli import call  # as in test_cli", False),
        ("import pytest_timeout", False),
    ],
)
def test_what_counts_as_an_import_of_a_test(source, is_found):
    assert bool(imports_of_tests(source)) is is_found
