"""The synchronous standby is stopped while two relays run, one of them through PgBouncer.

`pytest -s` shows what each fault cost. No test asserts a time.
"""

from __future__ import annotations

import time
from collections import Counter

import pytest

from tests.survive.postgres import SINKS, WORKERS, site

pytestmark = pytest.mark.timeout(1200)

CONNECTIONS = 5 + len(SINKS) * WORKERS
"""The stated number of one relay. During a fault it may have three more backends."""
BACKENDS = "select usename from pg_stat_activity where usename in ('direct', 'pooled')"


@pytest.mark.one_case
@pytest.mark.parametrize(("timeout", "lease", "away_s"), [("2s", "10s", 30), ("30s", "30s", 600)])
def test_the_standby_is_away(tmp_path, redis_url, redis_client, timeout, lease, away_s):
    # With one attempt, an outage that counted would leave a dead message.
    with site(
        tmp_path, redis_url, redis_client, timeout=timeout, lease=lease, send_timeout="5s", max_attempts=1
    ) as here:
        for role in ("direct", "pooled"):
            here.add_relay(role, pooled=role == "pooled")
        here.use_recipe()
        here.start_writer()
        here.catch_up()
        here.standby.stop()
        later = max(here.orders()) + 1
        logged = sum(len(relay.events()) for relay in here.relays)
        most, back_at = Counter(), time.monotonic() + away_s
        while time.monotonic() < back_at:
            most |= Counter(role for (role,) in here.primary.sql(BACKENDS))
            time.sleep(0.5)
        written = here.orders()
        assert max(written) > later, "writers go on"
        assert all(max(here.received(sink)) < later for sink in SINKS), "nothing is sent that the standby lacks"
        assert all(relay.healthy() for relay in here.relays)
        logged = sum(len(relay.events()) for relay in here.relays) - logged
        here.standby.follow(here.primary)
        here.wait_for_standby()
        orders, resumed, caught_up = here.catch_up()
        lost, repeated = here.lost(orders), here.repeated()
        print(
            f"\nstandby away for {away_s} s: {len(orders)} transactions, {lost} lost, {repeated} repeated;"
            f" resumed after {resumed:.1f} s, all after {caught_up:.1f} s;"
            f" most backends {dict(most)}, {logged} log lines"
        )
        assert (lost, repeated, here.is_in_order(), here.primary.sql("select from relay.dead")) == (0, 0, True, [])
        assert max(most.values()) <= CONNECTIONS + 3
