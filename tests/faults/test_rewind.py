"""The database goes back in time: real standbys are promoted while a relay runs."""

from __future__ import annotations

from contextlib import closing, contextmanager
from dataclasses import dataclass
from pathlib import Path

import psycopg
import pytest
from psycopg.conninfo import conninfo_to_dict, make_conninfo
from structlog.testing import capture_logs

from relay.database.connection import Database
from relay.doctor.checks import examine_database
from relay.maintenance.rewinds import RewindWatch
from relay.telemetry.stats_collector import StatsCollector
from relay.telemetry.stats_gauges import Gauges
from tests.harness.outbox import SHORT_LEASE, Outbox
from tests.harness.scripted import ScriptedBroker
from tests.harness.standby_recipe import RECIPE
from tests.servers.base import wait_until
from tests.servers.postgres import migrate
from tests.servers.standby import STANDBY_NAME, Pair, new_pair


@dataclass
class Failover:
    """`old` and `new` are one database on the primary and the standby. Relays of `both` follow the writable one."""

    pair: Pair
    old: Outbox
    new: Outbox
    both: Outbox

    def cut_replication(self):
        """The old primary refuses the standby from now on."""
        ((hba,),) = self.old.sql("show hba_file")
        lines = Path(hba).read_text().splitlines(keepends=True)
        Path(hba).write_text("".join(line for line in lines if "replication" not in line))
        self.old.sql("select pg_reload_conf()")

        def is_cut():
            self.old.sql("select pg_terminate_backend(pid) from pg_stat_replication")
            return "pg_hba.conf" in refusal(make_conninfo(self.pair.primary, replication="true"))

        wait_until(is_cut)
        self.old.sql("select pg_terminate_backend(pid, 10000) from pg_stat_replication")

    def promote(self):
        """The old primary lets nobody in any more, as if it were down."""
        with psycopg.connect(self.pair.primary, autocommit=True) as admin:
            ((hba,),) = admin.execute("show hba_file")
            Path(hba).write_text("host all all 127.0.0.1/32 reject\n")
            admin.execute("select pg_reload_conf()")
            wait_until(lambda: refusal(self.pair.primary))
            admin.execute(
                "select pg_terminate_backend(pid, 10000) from pg_stat_activity"
                " where backend_type = 'client backend' and pid <> pg_backend_pid()"
            )
        assert self.new.sql("select pg_promote()") == [(True,)]


def refusal(url):
    try:
        psycopg.connect(url).close()
    except psycopg.OperationalError as error:
        return str(error)
    return ""


@contextmanager
def failover(folder):
    with new_pair() as pair:
        migrate(pair.primary)
        first, second = conninfo_to_dict(pair.primary), conninfo_to_dict(pair.standby)
        hosts = {name: f"{first[name]},{second[name]}" for name in ("host", "port")}
        url = make_conninfo(pair.primary, **hosts, target_session_attrs="read-write")
        broker = ScriptedBroker(folder)
        scene = Failover(pair, *(Outbox(one, folder, broker) for one in (pair.primary, pair.standby, url)))
        scene.both.configure({"main": {}}, lease=SHORT_LEASE)
        yield scene


def wait_for_a_look(outbox):
    """Wait until the relay has compared its memory with this server."""
    ((now,),) = outbox.sql("select clock_timestamp()")
    wait_until(lambda: outbox.count("written_at > %s", now, table="witnesses"), timeout=60, interval=0.2)


def test_an_asynchronous_failover_is_reported(tmp_path):
    with failover(tmp_path) as scene, scene.both.relay() as relay:
        scene.old.sql("update relay.sinks set paused_at = now(), paused_reason = 'test'")
        twice = scene.old.insert(20)
        scene.pair.catch_up()
        scene.cut_replication()
        scene.old.sql("update relay.sinks set paused_at = null, paused_reason = null")
        scene.old.wait_until_empty()
        scene.promote()
        scene.new.sql("update relay.sinks set paused_at = null, paused_reason = null")
        wait_until(lambda: relay.events("database_rewound"), timeout=60)
        scene.new.wait_until_empty()
        assert scene.both.broker.copies() == dict.fromkeys(twice, 2)
        (event,) = relay.events("database_rewound")
        assert event["kept_until"] < event["known_until"]


@pytest.mark.long
@pytest.mark.parametrize("lost", [True, False])
def test_a_settle_between_two_witnesses_counts_only_if_it_is_lost(tmp_path, lost):
    with failover(tmp_path) as scene, closing(Database(scene.both.url)) as database:
        settles = {}
        watch = RewindWatch(database, "w", lambda: [settles])
        watch.run()
        scene.pair.catch_up()
        if lost:
            scene.cut_replication()
        settles |= scene.old.sql(
            "update relay.sinks set max_attempts = 3"
            " returning date_part('epoch', pg_postmaster_start_time()), date_part('epoch', clock_timestamp())"
        )
        if not lost:
            scene.pair.catch_up()
        scene.promote()
        database.close()
        watch.run()
        watch.run()
        assert (scene.new.count(table="rewinds"), settles) == (lost, {})


@pytest.mark.long
def test_the_recipe_sends_nothing_that_a_failover_takes_back(tmp_path):
    with failover(tmp_path) as scene:
        for line in RECIPE.replace("standby1", STANDBY_NAME).splitlines():
            scene.old.sql(line)
        wait_until(lambda: scene.old.sql("select from pg_stat_replication where sync_state = 'sync'"))
        wait_until(lambda: scene.old.sql("show synchronous_commit") == [("local",)])
        with scene.both.relay() as relay:
            safe = scene.old.insert(20)
            scene.old.wait_until_empty()
            scene.cut_replication()
            # The writer does not wait. The commit of a claim does, until the relay gives it up.
            scene.old.insert(20)
            wait_until(lambda: [one for one in relay.events("database_refused") if one["step"] == "claim"], timeout=60)
            scene.promote()
            assert scene.new.count() == 0
            wait_for_a_look(scene.new)
            assert scene.both.broker.copies() == dict.fromkeys(safe, 1)
            scene.new.insert(5)
            scene.new.wait_until_empty()
            assert len({one.message_id for one in scene.both.broker.deliveries()}) == 25
            assert relay.events("database_rewound") == []


@pytest.mark.parametrize(
    "restore",
    ["update relay.witnesses set written_at = written_at - interval '1 hour'", "delete from relay.witnesses"],
    ids=["a backup from while it ran", "an older backup"],
)
def test_a_restore_is_reported_once(outbox, restore):
    with closing(Database(outbox.url)) as database, capture_logs() as logged:
        watch = RewindWatch(database, "w", list)
        watch.run()
        database.close()
        watch.run()
        assert logged == [], "a new connection is no loss"
        outbox.sql(restore)
        watch.run()
        watch.run()
        collector = StatsCollector(database, "w")
        collector.collect()
        gauges = {one.name: one.samples[0].value for one in Gauges(collector.current).collect()}
        found = [one for one in examine_database(database).findings if one.kind.code == "database_rewound"]
    outbox.configure()
    assert outbox.run_relay("status", "--check").returncode == 3
    assert gauges["relay_database_rewind_timestamp_seconds"] > 0
    assert ["went back in time" in one.what for one in found] == [True]
    assert [one["code"] for one in logged] == ["database_rewound"]
    assert outbox.sql("select kept_until is null from relay.rewinds") == [(restore.startswith("delete"),)]
    outbox.sql("delete from relay.rewinds")
    assert outbox.run_relay("status", "--check").returncode == 0
