"""The database is away for longer than any patience: the relay lives, says that it is not ready, and comes back."""

from __future__ import annotations

import time

import pytest

from tests.harness.outbox import SHORT_LEASE, Outbox
from tests.servers.base import LOCALHOST, free_port, wait_until
from tests.servers.proxy import FaultProxy


@pytest.mark.parametrize("kind", ["refused", "silent", "flapping"])
@pytest.mark.one_case
def test_work_resumes(outbox: Outbox, kind: str) -> None:
    outbox.configure(lease=SHORT_LEASE, database={"timeout": "1s"})
    outbox.broker.script(each=0.01)
    with FaultProxy.before(outbox.url) as proxy, outbox.relay(url=proxy.url(outbox.url)) as relay:
        outbox.insert(200)
        wait_until(outbox.broker.calls)
        away_until = time.monotonic() + 8
        if kind == "refused":
            proxy.refuse()
            proxy.cut()
        elif kind == "silent":
            proxy.stall()
        sent = len(outbox.broker.calls())
        wait_until(lambda: kind == "flapping" or not relay.ready())
        while time.monotonic() < away_until:
            if kind == "flapping":
                proxy.cut(reset=time.monotonic_ns() % 2 == 0)
            time.sleep(0.3)  # an outage is a length of time
        assert relay.healthy()
        # Without a working database nothing new is claimed, whatever the broker says.
        assert kind == "flapping" or len(outbox.broker.calls()) <= sent + 2
        before = len(outbox.broker.calls())
        proxy.resume()
        wait_until(lambda: len(outbox.broker.calls()) > before or outbox.is_empty())
        wait_until(relay.ready)
        outbox.insert(5)
        outbox.wait_until_empty()
        assert len(relay.events("database_refused")) < 60
    assert len(outbox.broker.copies()) == 205
    assert outbox.count(table="dead") == 0


def test_a_relay_starts_before_its_database(outbox: Outbox) -> None:
    outbox.configure()
    with FaultProxy.before(outbox.url) as proxy:
        server = proxy.upstream
        proxy.move(LOCALHOST, free_port())
        with outbox.relay(wait=False, url=proxy.url(outbox.url)) as relay:
            wait_until(lambda: proxy.accepted >= 4, what="some tries")
            assert relay.healthy()
            assert not relay.ready()
            assert len(relay.events("database_unavailable")) == 1
            proxy.move(*server)
            wait_until(relay.ready)
            outbox.insert(5)
            outbox.wait_until_empty()
