"""For each sink: 20,000 messages while relays are killed and the broker restarts."""

from __future__ import annotations

import pytest

from tests.crash.restarts import run
from tests.harness.restarted_brokers import BROKERS


@pytest.mark.one_case
@pytest.mark.timeout(900)
@pytest.mark.parametrize("broker", BROKERS, ids=lambda broker: broker.name)
def test_nothing_is_lost_or_out_of_order_and_duplicates_are_allowed_ones(broker, relay_database_url, tmp_path):
    count = run(broker(), relay_database_url, tmp_path)
    print(count)
    assert count.killed_holding >= 3, "too few kills met a send to show anything"
    assert (count.lost, count.wrong_id, count.out_of_order) == (0, 0, 0)
    assert (count.forbidden_duplicates, count.failed_attempts) == (0, 0)
