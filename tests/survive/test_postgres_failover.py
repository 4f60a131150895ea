"""Two relays run through ten failovers in a row. The primary is killed and frozen in turn, while its standby lags.

`pytest -s` shows what each fault cost. No test asserts a time.
"""

from __future__ import annotations

import os
import signal
import time

import pytest

from tests.survive.postgres import SINKS, site

pytestmark = [pytest.mark.long, pytest.mark.timeout(1800)]

FAILOVERS = 10
LAG_S = 1.0


@pytest.mark.parametrize("way", ["direct", "pooled"])
@pytest.mark.parametrize("recipe", ["asynchronous", "recipe"])
def test_ten_failovers(tmp_path, redis_url, redis_client, recipe, way):
    with site(tmp_path, redis_url, redis_client, timeout="5s", lease="10s", send_timeout="5s") as here:
        for role in ("first", "second"):
            here.add_relay(role, pooled=way == "pooled")
        if recipe == "recipe":
            here.use_recipe()
        here.start_writer()
        for number in range(FAILOVERS):
            fault = ("killed", "frozen")[number % 2]
            here.catch_up()
            repeated, earlier = here.repeated(), set(here.committed)
            ((sender,),) = here.primary.sql("select pid from pg_stat_replication")
            os.kill(sender, signal.SIGSTOP)
            time.sleep(LAG_S)
            (here.primary.kill if fault == "killed" else here.primary.freeze)()
            try:
                here.promote()
                committed = here.committed - earlier
                here.start_writer()
                orders, resumed, caught_up = here.catch_up()
            finally:
                if fault == "frozen":
                    here.standby.kill()
            taken_back = committed - orders
            sent = sum(len(taken_back.intersection(here.received(sink))) for sink in SINKS)
            lost, repeated = here.lost(orders), here.repeated() - repeated
            print(
                f"\n{recipe}, {way}, primary {fault}: {lost} lost, {repeated} repeated; {len(taken_back)} transactions"
                f" taken back, {sent} of their messages sent;"
                f" resumed after {resumed:.1f} s, all after {caught_up:.1f} s"
            )
            assert taken_back, "the failover lost commits"
            assert (lost, here.is_in_order(), here.primary.sql("select from relay.dead")) == (0, True, [])
            if recipe == "recipe":
                assert (sent, repeated) == (0, 0)
            here.rebuild_standby()
            if recipe == "recipe":
                here.use_recipe()
        assert all(relay.healthy() for relay in here.relays)
