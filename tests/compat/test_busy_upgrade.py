"""`relay migrate` gets its locks beside relays that never rest."""

from contextlib import ExitStack

import pytest

from tests.compat.deployment import Deployment
from tests.compat.releases import LOCKED, MIGRATED, TREE, install
from tests.servers.base import wait_until
from tests.servers.proxy import FaultProxy

pytestmark = pytest.mark.timeout(900)

FILL = """
insert into relay.outbox (kind, key, payload)
select case n % 2 when 0 then 'plain.made' else 'ordered.made' end, (n % 100)::text, '[]'
  from generate_series(1, 100000) n
"""
# Each settle keeps its locks for a while, as on an overloaded server, so that no moment is free of them.
SLOW_SETTLES = """
create function public.slow() returns trigger language plpgsql as $$ begin perform pg_sleep(0.3); return null; end $$;
create trigger slow after delete on relay.outbox for each statement execute function public.slow()
"""
# A relay that takes a while from a settle to its next claim falls out of step with the others.
ROUND_TRIP_S = 0.01


@pytest.mark.parametrize("schema", [LOCKED, MIGRATED, *(pytest.param(one, marks=pytest.mark.long) for one in (25, 37))])
def test_an_upgrade_beside_busy_relays(schema, database_url, redis_url, redis_client, tmp_path):
    release = install(schema)
    deployment = Deployment(release, database_url, tmp_path)
    sink = {"type": "redis-stream", "url": redis_url, "workers": 2, "batch_messages": 20, "lease": "60s"}
    deployment.configure({"plain": sink, "ordered": {**sink, "order": "key", "shards": 16}})
    deployment.must(release, "migrate")
    deployment.must(release, "apply")
    deployment.sql(f"{FILL}; {SLOW_SETTLES}")
    with ExitStack() as stack:
        proxy = stack.enter_context(FaultProxy.before(database_url, ROUND_TRIP_S))
        deployment.environment["RELAY_DATABASE_URL"] = proxy.url(database_url)
        relays = [stack.enter_context(deployment.relay(release)) for _ in range(4)]
        wait_until(lambda: deployment.count("claims") >= 10, timeout=120)
        print(deployment.must(TREE, "migrate").stderr)
        left = deployment.count("outbox")
        wait_until(lambda: 0 < deployment.count("outbox") < left, timeout=60, what="the relays going on")
        for relay in relays:
            relay.kill()
    assert deployment.count("dead") == 0
