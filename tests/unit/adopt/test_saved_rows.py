"""Which column a saved value belongs to. A letter is a column, and "-" is one that was dropped."""

import pytest

from relay.adopt.cutover.real_share import MeasuredShare
from relay.adopt.cutover.saved_rows import Slot, UnclearColumns, find_renames

UNCLEAR = None


@pytest.mark.parametrize(
    ("saved", "layout", "now", "renamed"),
    [
        # With the columns' numbers.
        ("abc", "1:1,2,3", "axc", {"b": "x"}),
        ("abc", "1:1,2,3", "ab-x", {}),
        ("abc", "1:1,2,4", "ab-x", {"c": "x"}),
        ("abc", "1:1,2,3", "a-cb", {}),
        ("abc", "1:1,2,3", "acb", UNCLEAR),
        ("abc", "1:1,2,3", "axcb", UNCLEAR),
        ("abc", "1:1,2,3", "a-b", UNCLEAR),
        # A reserved job, which knows only its table.
        ("abc", "1", "xbyz", {"a": "x", "c": "y"}),
        ("abc", "1", "a-bx", {"c": "x"}),
        ("abc", "1", "a-cx", {}),
        ("abc", "1", "ab-x", UNCLEAR),
        ("abc", "1", "acb", UNCLEAR),
        ("abc", "1", "abxc", UNCLEAR),
        ("abc", "1", "ac", {}),
        # Another table.
        ("abc", "2:1,2,3", "cxba", {}),
        ("abc", "2:1,2,3", "axc", UNCLEAR),
        # A message of a release, which knows nothing of its table.
        ("abc", None, "abcx", {}),
        ("abc", None, "a-c", {}),
        ("abc", None, "axc", UNCLEAR),
        ("abc", None, "axcb", UNCLEAR),
    ],
)
def test_a_rename_is_followed_only_if_it_is_certain(saved, layout, now, renamed):
    slots = [Slot(number, name.strip("-") or None, False, None) for number, name in enumerate(now, 1)]
    if renamed is UNCLEAR:
        with pytest.raises(UnclearColumns):
            find_renames(list(saved), layout, "1", slots)
    else:
        assert find_renames(list(saved), layout, "1", slots) == renamed


@pytest.mark.parametrize(
    ("share", "measured", "jobs", "is_far"),
    [(50, 2, 200, True), (50, 46, 10**6, False), (50, 30, 20, False), (10, 0, 200, True), (100, 90, 500, False)],
)
def test_chance_makes_no_gap(share, measured, jobs, is_far):
    assert MeasuredShare(measured, jobs).is_far_from(share) is is_far
