"""Seeding a new sink from the history, while processes are killed."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.crash.seeding import LOCK_TIME_LIMIT_S, seed_under_kills


@pytest.mark.timeout(LOCK_TIME_LIMIT_S)
@pytest.mark.usefixtures("redis_client")
@pytest.mark.long
def test_seeding_under_kills_loses_repeats_and_reorders_nothing(
    relay_database_url: str, redis_url: str, tmp_path: Path
) -> None:
    seeded = seed_under_kills(relay_database_url, redis_url, tmp_path, messages=6000, kills=2)
    assert (seeded.lost, seeded.copies, seeded.out_of_order) == (0, 0, 0)
    assert seeded.replayed > 6000
    assert seeded.live >= 90
