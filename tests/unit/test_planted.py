"""The randomized checker's planted bugs still fit the product. That they are found: `tests/e2e/test_model.py`."""

from __future__ import annotations

import pytest

from tests.compat.test_planted_breaks import BREAKS
from tests.harness.patched import ROOT
from tests.model.planted import PLANTS, planted


@pytest.mark.parametrize("name", PLANTS)
def test_a_planted_bug_fits(name: str) -> None:
    with planted(name) as tree:
        for file, old, *_ in PLANTS[name].changes:
            assert old not in (tree / file).read_text()


@pytest.mark.parametrize("name", BREAKS)
def test_a_planted_break_of_compatibility_fits(name: str) -> None:
    _, (file, old, _) = BREAKS[name]
    assert (ROOT / file).read_text().count(old) == 1
