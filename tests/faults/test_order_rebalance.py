"""One relay dies, one freezes past its lease and wakes, one joins: nobody believes to own what another one owns."""

from __future__ import annotations

import signal
import time

import pytest

from tests.harness.outbox import Outbox, Relay
from tests.harness.scripted import first_copies
from tests.servers.base import wait_until

KEYS = 64
MESSAGES = 20

LOG = """
  create table claim_log (number bigint generated always as identity, shard smallint, token uuid, begins boolean)
"""
NOTE = """
  create function note() returns trigger language plpgsql as $$
  begin
    insert into public.claim_log (shard, token, begins)
    select given, old.token, false from (select unnest(old.shards) except select unnest(new.shards)) gone (given)
    union all
    select taken, new.token, true from (select unnest(new.shards) except select unnest(old.shards)) come (taken);
    return null;
  end $$
"""
TRIGGER = "create trigger note after insert or update or delete on relay.claims for each row execute function note()"


def frozen_with_a_claim(outbox: Outbox, relay: Relay) -> bool:
    """Stop a relay; let it go on where it is not just sending: between two transactions, with a claim it knows of."""
    relay.signal(signal.SIGSTOP)
    its = f"%:{relay.pid}:%"
    busy = outbox.sql("select pid from pg_stat_activity where application_name like %s and state <> 'idle'", its)
    held = {token for (token,) in outbox.sql("select token::text from relay.claims where worker like %s", its)}
    if not busy and held & {call.token for call in outbox.broker.calls()}:
        return True
    relay.signal(signal.SIGCONT)
    return False


@pytest.mark.long
def test_claims_of_a_shard_never_overlap(outbox: Outbox) -> None:
    outbox.configure(order="key", shards=16, batch_messages=40, lease="2s")
    for statement in (LOG, NOTE, TRIGGER):
        outbox.sql(statement)
    outbox.broker.script(each=0.01)
    with outbox.relay(timeout=60) as dies, outbox.relay(timeout=60) as freezes, outbox.relay(timeout=60):
        # Only now, or the first relay sends everything while the others start.
        for _ in range(MESSAGES):
            outbox.sql(
                "insert into relay.outbox (kind, key, payload)"
                " select 'made', 'key-' || g, '{}' from generate_series(1, %s) g",
                KEYS,
            )
        pids = {dies.pid, freezes.pid}
        wait_until(lambda: pids <= {call.pid for call in outbox.broker.calls()})
        dies.kill()
        wait_until(lambda: frozen_with_a_claim(outbox, freezes))
        ((held,),) = outbox.sql("select token::text from relay.claims where worker like %s", f"%:{freezes.pid}:%")
        with outbox.relay(timeout=60):
            wait_until(lambda: outbox.count("token = %s", held, table="claims") == 0, what="its claim being reaped")
            claimed = {call.token for call in outbox.broker.calls() if call.pid == freezes.pid}
            woken_at = time.time()
            freezes.signal(signal.SIGCONT)
            outbox.wait_until_empty(60)
            wait_until(lambda: [event["token"] for event in freezes.events("claim_lost")].count(held) == 1)
            assert freezes.metric("relay_lease_lost_total") >= 1
    late = [d for d in outbox.broker.deliveries() if d.token in claimed and d.at > woken_at]
    assert len(late) <= 1, "of what was claimed before, only the message that was on its way is still sent"
    holders: dict[int, str | None] = {}
    for shard, token, begins in outbox.sql("select shard, token::text, begins from claim_log order by number"):
        assert holders.get(shard) == (None if begins else token)
        holders[shard] = token if begins else None
    deliveries = outbox.broker.deliveries()
    assert len({d.id for d in deliveries}) == KEYS * MESSAGES
    assert len({(d.id, d.message_id) for d in deliveries}) == KEYS * MESSAGES
    for ids in first_copies(deliveries).values():
        assert ids == sorted(ids)
