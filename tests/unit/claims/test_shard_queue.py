"""How many shards a claim takes."""

from __future__ import annotations

import pytest

from relay.claims.shard_queue import share


@pytest.mark.parametrize(
    ("shards", "workers", "expected"), [(64, 1, 16), (64, 4, 8), (64, 16, 2), (1, 1, 1), (4, 1, 2), (1024, 4, 64)]
)
def test_a_claim_leaves_shards_to_others(shards: int, workers: int, expected: int) -> None:
    assert share(shards, workers) == expected
