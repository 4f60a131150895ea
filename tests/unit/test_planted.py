"""The planted bugs still fit the product. `test_model.py` and `test_planted_bugs.py` show that they are found."""

from __future__ import annotations

import pytest

from tests.harness.patched import ROOT
from tests.harness.planted import TESTS
from tests.harness.planted_breaks import BREAKS
from tests.harness.planted_changes import CHANGES
from tests.model.planted import PLANTS


@pytest.mark.parametrize("name", CHANGES)
def test_a_planted_bug_fits(name: str) -> None:
    for file, old, *_ in CHANGES[name]:
        assert (ROOT / file).read_text().count(old) == 1
    assert name in TESTS


@pytest.mark.parametrize("name", PLANTS)
def test_a_planted_bug_of_the_model_checker_fits(name: str) -> None:
    for file, old, _, *times in PLANTS[name].changes:
        assert (ROOT / file).read_text().count(old) == (times[0] if times else 1)


@pytest.mark.parametrize("name", BREAKS)
def test_a_planted_break_of_compatibility_fits(name: str) -> None:
    _, (file, old, _) = BREAKS[name]
    assert (ROOT / file).read_text().count(old) == 1
