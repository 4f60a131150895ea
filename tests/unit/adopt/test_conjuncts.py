"""A condition is split only where each part must be true on its own."""

import pytest

from relay.adopt.libraries.sql_text import conjuncts


@pytest.mark.parametrize(
    "terms",
    [
        ["a is null", "b < 5"],
        ["a between 1 and 2", "not b"],
        ["(a or b and c)", "d = ' and '", '"and"'],
        ["case when a and b then c or d end", "e /* or */"],
        ["a and b or c"],
    ],
)
def test_a_condition_is_split_at_each_top_level_and(terms):
    assert [term.strip() for term in conjuncts(" AND ".join(terms))] == terms
