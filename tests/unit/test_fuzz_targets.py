"""The fuzzer's targets still fit the parsers. `tests/e2e/test_fuzz.py` has a real run."""

import pytest

from tests.fuzz.targets import TARGETS


@pytest.mark.parametrize("name", TARGETS)
def test_a_target_passes_its_examples(name):
    target = TARGETS[name]
    assert target.examples
    for example in target.examples:
        target.check(example)
