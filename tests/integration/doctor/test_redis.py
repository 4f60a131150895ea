"""What the doctor finds in real Redis servers."""

from __future__ import annotations

import shlex
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.harness.facts import Facts
from tests.integration.doctor.system import System
from tests.servers.base import LOCALHOST, free_port, wait_until
from tests.servers.redis import DEFAULT_VERSION, RedisServer, run_redis, run_redis_cluster


@pytest.fixture
def server(system: System) -> Iterator[RedisServer]:
    with run_redis(DEFAULT_VERSION, "--appendonly", "yes") as one:
        system.configure(type="sidekiq", url=one.url)
        yield one


def tell(server: RedisServer, *command: Any) -> Any:
    with server.client(60) as client:
        return client.execute_command(*command)


def cures(system: System, server: RedisServer, code: str, containing: str = "", **database: Any) -> None:
    words = shlex.split(system.doctor(**database).one(code, containing)["command"])
    assert words[:5] == ["redis-cli", "-h", LOCALHOST, "-p", str(server.port)]
    tell(server, *words[5:])
    assert system.doctor(**database).all(code, containing) == []


def test_eviction_and_persistence(system: System, server: RedisServer) -> None:
    assert [one for one in system.doctor().everything if one["sink"]] == []
    tell(server, "CONFIG", "SET", "maxmemory-policy", "allkeys-lru")
    assert system.doctor().problems == set(), "without a limit, Redis evicts nothing"
    tell(server, "CONFIG", "SET", "maxmemory", "1gb")
    system.configure(type="sidekiq", url=server.url, allow_loss=True)
    assert system.doctor().problems == set()
    system.configure(type="sidekiq", url=server.url)
    cures(system, server, "redis_eviction", "allkeys-lru")
    tell(server, "CONFIG", "SET", "appendonly", "no")
    cures(system, server, "redis_persistence")


def test_memory_against_what_waits(system: System, server: RedisServer) -> None:
    tell(server, "CONFIG", "SET", "maxmemory", "8mb")
    system.insert(100, size=10_000)
    assert system.doctor().problems == set()
    system.insert(900, size=10_000)
    system.configure(type="sidekiq", url=server.url, window={"memory": "70%"})
    assert system.doctor().problems == set(), "a window keeps the backlog in the outbox"
    system.configure(type="sidekiq", url=server.url)
    assert system.doctor().one("redis_memory")["what"] == Facts("8.0 MiB ... 9.7 MiB")
    cures(system, server, "redis_memory")


@pytest.mark.one_case
@pytest.mark.parametrize("version", [DEFAULT_VERSION, "redis:7.0"])
def test_save_that_failed(system: System, tmp_path: Path, version: str) -> None:
    (gone := tmp_path / "gone").mkdir()
    with run_redis(version, folder=gone) as server:
        system.configure(type="sidekiq", url=server.url)
        gone.rmdir()
        tell(server, "BGSAVE")
        wait_until(lambda: tell(server, "INFO")["rdb_last_bgsave_status"] == "err")
        system.doctor().one("redis_save_failed")
        tell(server, "CONFIG", "SET", "save", "3600 1")
        system.doctor().one("broker_unreachable", "MISCONF")
        tell(server, "CONFIG", "SET", "save", "")


def test_replica(system: System, server: RedisServer) -> None:
    tell(server, "REPLICAOF", LOCALHOST, free_port())
    system.doctor().one("redis_replica")


def test_user_without_info(system: System, server: RedisServer) -> None:
    tell(server, "ACL", "SETUSER", "relay", "on", ">hunter2", "+ping")
    system.configure(type="celery", url=server.url.replace("//", "//relay:hunter2@"))
    assert "hunter2" not in str(system.doctor())
    cures(system, server, "not_checked", "needs the command INFO")


def test_server_that_is_down(system: System) -> None:
    system.configure(type="redis-stream", url=f"redis://:hunter2@{LOCALHOST}:{free_port()}")
    report = system.doctor()
    assert report.problems == {"broker_unreachable"}
    assert "hunter2" not in str(report)


def test_every_primary_of_a_cluster(system: System) -> None:
    with run_redis_cluster(nodes=2) as nodes:
        system.configure(type="redis-stream", url=nodes[0].cluster_url, stream="{kind}")
        tell(nodes[1], "CONFIG", "SET", "maxmemory-policy", "allkeys-lru")
        tell(nodes[1], "CONFIG", "SET", "maxmemory", "1gb")
        cures(system, nodes[1], "redis_eviction")


def test_kinds_that_are_no_ruby_class(system, server):
    system.insert(kind="send_receipt")
    system.insert(kind="Billing::Charge")
    report = system.doctor()
    assert report.problems == set()
    assert report.one("kind_not_a_class")["what"] == Facts('"send_receipt" ... naming = "PascalCase"')
    assert report.all("kind_not_a_class", "Charge") == []
    system.configure(type="sidekiq", url=server.url, naming="PascalCase", kind="2fa")
    assert system.doctor().one("kind_not_a_class")["what"] == Facts('"2fa" ... names')
    system.configure(type="sidekiq", url=server.url, naming="PascalCase", kind="2fa", names={"2fa": "SecondFactor"})
    assert system.doctor().all("kind_not_a_class") == []
