"""Messages that nobody delivers, and configurations that do not fit the database."""

from __future__ import annotations

import json
import shlex
from pathlib import Path

from tests.harness.outbox import Outbox
from tests.harness.scripted import ScriptedBroker
from tests.integration.doctor.system import HOSTILE, System
from tests.servers.base import wait_until


def test_unrouted_messages(system: System) -> None:
    system.configure(kind="order.*")
    system.sql("insert into relay.outbox (kind, payload, run_at) values ('later', '{}', now() + interval '1 day')")
    system.insert(2, kind="lost")
    finding = system.doctor().one("unrouted_messages", "matches: 3, ")
    assert finding["what"].endswith('such as "later", "lost"')
    assert "lost" in system.run(*shlex.split(finding["command"])[1:])[1]


def test_messages_for_sinks_that_are_not_configured(system: System) -> None:
    system.insert()
    system.sql("insert into relay.outbox (sink, kind, payload) values ('emials', 'a', '{}'), ('zoo', 'b', '{}')")
    system.sql("update relay.outbox set sink = %s where sink = 'zoo'", HOSTILE)
    commands = [shlex.split(one["command"]) for one in system.doctor().all("unknown_sink")]
    assert commands == [["relay", "messages", "list", f"--sink={name}"] for name in ("emials", HOSTILE)]


def test_messages_in_a_shard_that_does_not_exist(system: System) -> None:
    system.configure(order="key", shards=4)
    system.insert()
    system.sql("update relay.outbox set shard = 9")
    finding = system.doctor().one("stranded_messages")
    system.follow({**finding, "command": f"{finding['command']} --yes"})
    assert system.doctor().problems == set()


def test_shares_with_a_gap_and_a_file_that_differs(system: System) -> None:
    system.sql("update relay.routes set hi = 40")
    report = system.doctor()
    report.one("configuration_differs", "route * → main")
    system.follow(report.one("share_gaps", "[40, 100]"))
    assert system.doctor().problems == set()


def test_nothing_is_applied(system: System) -> None:
    system.sql("delete from relay.routes; delete from relay.sinks")
    system.doctor().one("configuration_differs", "sink main")
    system.environment = {}
    system.doctor().one("configuration_differs", "neither")


def test_what_else_status_finds(system: System) -> None:
    system.sql("insert into relay.stuck_keys (sink, key_hash, key, upto) values ('main', 1, 'a', 1)")
    system.doctor().one("status_check", "relay keys blocked --sink main")


def test_configuration_that_is_invalid(system: System) -> None:
    system.configure(type="redis-stream", url="redis://:${NO_SUCH_SECRET}@localhost", order="none", applied=False)
    report = system.doctor()
    assert report.problems == {"configuration_invalid"}
    assert report.one("configuration_invalid", "NO_SUCH_SECRET")["sink"] == "main"
    system.configure()
    system.environment["RELAY_ROUTES"] = json.dumps([{"kind": "*", "sink": "mian"}])
    system.doctor().one("configuration_invalid", "relay apply would refuse it")


def test_two_teams_in_one_database(system: System, tmp_path: Path, redis_url: str) -> None:
    theirs = Outbox(system.url, tmp_path, ScriptedBroker(tmp_path))
    theirs.configure({"main": {"type": "memory"}, "billing": {"type": "memory"}})
    system.configure(type="redis-stream", url=redis_url, applied=False)
    with theirs.relay():
        wait_until(lambda: theirs.count("waits is null", table="serving") == 2)
        report = system.doctor()
    report.one("two_configurations", 'have a sink "billing", which this configuration lacks')
    report.one("two_configurations", 'deliver sink "main" to sinks.memory.MemorySink; this configuration says redis')
