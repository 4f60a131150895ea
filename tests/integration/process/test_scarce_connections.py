"""A relay delivers with the few connections that its role may have, whoever took them first."""

from contextlib import closing

import pytest
from psycopg.conninfo import make_conninfo

from relay.database.connection import Database
from relay.database.pool import Pool, PooledDatabase
from relay.errors import ConnectionRefused
from tests.contract.entries.conftest import Entry
from tests.harness.outbox import Outbox
from tests.harness.scripted import ScriptedBroker
from tests.servers.base import wait_until
from tests.servers.packages import apt_install, run_quietly
from tests.servers.postgres import migrate, new_cluster

END_ALL_BUT_THE_LISTENER = """
select pg_terminate_backend(pid) from pg_stat_activity where usename = %s and strpos(application_name, ' listener ') = 0
"""


@pytest.fixture
def role(outbox):
    name = f"scarce_{outbox.url.rpartition('_')[2]}"
    outbox.sql(f"create role {name} login in role relay_worker")
    outbox.sql(f"alter default privileges grant all on tables to {name}")
    yield name
    outbox.sql(f"drop owned by {name}; drop role {name}")


@pytest.mark.long
def test_a_server_that_speaks_german(tmp_path, monkeypatch):
    (tmp_path / "broker").mkdir()
    apt_install("locales")
    # Only Debian's build has translations.
    with new_cluster(15) as cluster:
        run_quietly("localedef", "-i", "de_DE", "-f", "UTF-8", cluster.data.parent / "de_DE.UTF-8")
        monkeypatch.setenv("LOCPATH", str(cluster.data.parent))
        monkeypatch.delenv("LANGUAGE", raising=False)
        outbox = Outbox(cluster.url(), tmp_path, ScriptedBroker(tmp_path / "broker"))
        with cluster.run(lc_messages="de_DE.UTF-8"):
            migrate(outbox.url)
            outbox.configure()
            outbox.sql("create role scarce login connection limit 3 in role relay_worker")
            with outbox.relay(url=cluster.url(user="scarce")) as relay:
                outbox.insert(10)
                outbox.wait_until_empty()
                wait_until(lambda: relay.events("connections_scarce"))
                scarce, *_ = relay.events("connections_scarce")
    assert "Verbindungen" in scarce["reason"], "the server did speak German"
    assert len(outbox.broker.deliveries()) == 10


def test_any_refusal_makes_threads_take_turns_whatever_its_text(outbox, role):
    outbox.configure()
    with outbox.relay(url=make_conninfo(outbox.url, user=role)) as relay:
        outbox.insert(10)
        outbox.wait_until_empty()
        outbox.sql(f"alter role {role} nologin")
        assert outbox.end_sessions("main/")
        outbox.insert(10)
        outbox.wait_until_empty()
        wait_until(lambda: relay.events("connections_scarce"))


@pytest.mark.parametrize(("way", "limit"), [("insert", 1), ("adoption", 2)])
def test_the_listener_gives_up_a_connection_that_delivery_needs(outbox, role, way, limit):
    entry = Entry(outbox, way)
    entry.configure()
    with outbox.relay(url=make_conninfo(outbox.url, user=role)) as relay:
        wait_until(lambda: relay.events("notifications_available"))
        outbox.sql(f"alter role {role} connection limit {limit}")
        outbox.sql(END_ALL_BUT_THE_LISTENER, role)
        entry.write(10)
        entry.expect("good")


def test_the_pool_gives_up_the_connections_that_a_bridge_needs(outbox, role):
    entry = Entry(outbox, "adoption")
    entry.configure()
    with outbox.relay(url=make_conninfo(outbox.url, user=role), notify=False):
        entry.write(10)
        entry.expect("good")
        outbox.sql(f"alter role {role} connection limit 2")
        assert outbox.end_sessions("adopt")
        entry.write(10)
        entry.expect("good")


def test_after_an_outage_the_pool_does_not_wait_for_an_adoption_to_try_again(outbox, role):
    url = make_conninfo(outbox.url, user=role)
    pool = Pool(lambda: Database(url, is_shared=True), 4)
    adoption = Database(url, on_attempt=pool.note_attempt)
    first, second = (PooledDatabase(pool, sink, f"outbox-relay {sink}/0", 60) for sink in "ab")
    outbox.sql(f"alter role {role} nologin")
    for user in (first, adoption):
        with pytest.raises(ConnectionRefused):
            user.query("select 1")
    assert pool.needs_room
    outbox.sql(f"alter role {role} login")
    with closing(first), closing(second):
        first.query("select 1")
        assert not pool.needs_room
        with first.pinned():
            assert second.query("select 1") == [(1,)]
