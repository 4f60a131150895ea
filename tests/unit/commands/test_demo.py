"""What of the demo needs no server: its plan, its sum, and what it says where something is missing."""

from __future__ import annotations

import subprocess
import sys
from types import SimpleNamespace
from unittest.mock import patch
from uuid import uuid4

import pytest

from relay.basics.installation import install_command
from relay.cli import main
from relay.config.settings import Route
from relay.demo import processes
from relay.demo.brokers import Totals, add_up, messages_for, report, short_id
from relay.demo.scenario import _report_kill
from relay.demo.servers import redis_server
from relay.demo.writers import plan
from relay.errors import RelayError
from tests.harness.facts import Facts

WRITTEN = [short_id(uuid4()) for _ in range(3)]
ROLLED_BACK = [short_id(uuid4()) for _ in range(2)]


@pytest.mark.parametrize(
    ("held", "expected"),
    [
        (WRITTEN, Totals(3, 2, 3, 0, 0, 0)),
        ([*WRITTEN, WRITTEN[0]], Totals(3, 2, 3, 1, 0, 0)),
        (WRITTEN[1:], Totals(3, 2, 2, 0, 1, 0)),
        ([*WRITTEN, ROLLED_BACK[0]], Totals(3, 2, 4, 0, 0, 1)),
        ([ROLLED_BACK[0], *WRITTEN[1:]], Totals(3, 2, 3, 0, 1, 1)),
    ],
    ids=["all", "twice", "lost", "rolled back", "one for another"],
)
def test_sum_says_what_is_wrong(held: list[str], expected: Totals) -> None:
    found = add_up(held, WRITTEN, ROLLED_BACK)
    assert found == expected
    assert found.adds_up is (held is WRITTEN)


def test_report_names_what_does_not_add_up(capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(RelayError, match="does not add up: Kafka"):
        report({"Redis": Totals(1200, 2, 1200, 0, 0, 0), "Kafka": Totals(3, 2, 2, 0, 1, 0)})
    assert capsys.readouterr().out.splitlines() == [
        "BROKER  WRITTEN  ROLLED BACK  DELIVERED  DUPLICATES  LOST",
        "Redis   1,200    2            1,200      0           0",
        "Kafka   3        2            2          0           1",
    ]


def test_plan_has_all_messages_and_rolls_some_back() -> None:
    transactions = plan(1000)
    assert sum(len(one.messages) for one in transactions) == 1000
    assert {one.rolled_back for one in transactions} == {True, False}
    assert {message.kind for one in transactions for message in one.messages} == {
        "OrderPlaced",
        "SendReceipt",
        "StockChanged",
    }


def test_messages_of_a_sink_follow_the_routes() -> None:
    transactions = plan(100)
    everything = [short_id(message.message_id) for one in transactions for message in one.messages]
    receipts = [
        short_id(message.message_id)
        for one in transactions
        for message in one.messages
        if message.kind == "SendReceipt"
    ]
    routes = [Route(kind=kind, sink="all") for kind in ("OrderPlaced", "SendReceipt", "StockChanged")]
    routes.append(Route(kind="SendReceipt", sink="jobs"))
    assert messages_for("all", transactions, routes) == everything
    assert messages_for("jobs", transactions, routes) == receipts


@pytest.mark.parametrize("module", ["moto", "confluent_kafka", "redis"])
def test_missing_extra_is_named(module: str) -> None:
    """In a process of its own, which has not imported the module yet."""
    script = f"import sys; sys.modules[{module!r}] = None; from relay.cli import main; main(['demo'])"
    done = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=False)
    expected = f"Error: not installed: {module}; run: {install_command('demo')}\n"
    assert (done.returncode, done.stdout, done.stderr) == (1, "", expected)


@pytest.fixture
def system(monkeypatch, tmp_path):
    """A machine without Redis; gives a function that puts a program on its PATH."""
    monkeypatch.setenv("PATH", str(tmp_path))

    def add(name, says):
        (tmp_path / name).write_text(f"#!/bin/sh\necho '{says}'\n")
        (tmp_path / name).chmod(0o755)
        return str(tmp_path / name)

    return add


def test_without_any_redis_the_package_is_named(system, capsys):
    with pytest.raises(SystemExit) as end:
        main(["demo"])
    assert end.value.code == 1
    assert "none is on the PATH; install the package redis-server" in capsys.readouterr().err


def test_the_systems_redis_must_be_new_enough(system):
    system("redis-server", "Redis server v=6.0.16 sha=00000000:0")
    with pytest.raises(RelayError, match=r"needs redis-server 6\.2 or later, and .*/redis-server is 6\.0;"):
        redis_server()
    assert system("valkey-server", "Valkey server v=8.1.1 sha=00000000:0") == redis_server()
    assert system("redis-server", "Redis server v=10.0.0 sha=00000000:0") == redis_server()


def test_a_kill_with_empty_hands_promises_no_take_over(capsys):
    scene = SimpleNamespace(victim=SimpleNamespace(name="relay 1"))
    _report_kill(scene, {})
    assert capsys.readouterr().out.splitlines() == [Facts("relay 1 ... SIGKILL ... no take-over")]


def test_its_relays_never_ask_the_ec2_metadata_service(tmp_path, monkeypatch):
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "false")
    with patch.object(processes, "child") as child, processes.relay("one", tmp_path, {}):
        _, _, environment = child.call_args.args
    assert environment["AWS_EC2_METADATA_DISABLED"] == "true"
