"""`relay apply --drain`: the routes of a revert take effect, whatever the sinks that it removes still hold."""

from __future__ import annotations

import json

import pytest

from tests.harness.command import Command
from tests.harness.facts import Facts
from tests.servers.base import wait_until


def file(routed: str, *others: str, keys: str = "") -> str:
    sinks = "".join(f'[sinks.{name}]\ntype = "memory"\n{keys}\n' for name in (routed, *others))
    return f'{sinks}[[routes]]\nkind = "*"\nsink = "{routed}"\n'


def state(outbox) -> tuple[list[str], list[str]]:
    """The sinks, and those that have a route."""
    sinks, routed = outbox.sql("select name from relay.sinks order by 1"), outbox.sql("select sink from relay.routes")
    return [name for (name,) in sinks], [name for (name,) in routed]


@pytest.fixture
def relay(outbox) -> Command:
    return Command(outbox.url, outbox.folder)


def test_a_sink_with_messages_loses_only_its_routes(relay, outbox):
    relay.configure(file("new", "empty"))
    relay("apply")
    outbox.insert(3)
    relay.configure(file("old"))
    assert relay.run("apply", "--yes").returncode != 0
    assert relay.run("apply", "--drain=0s").returncode != 0, "it still asks before it removes"
    relay("apply", "--drain=0s", "--dry-run")
    assert state(outbox) == (["empty", "new"], ["new"])

    done = relay.run("apply", "--yes", "--json", OUTBOX_RELAY_APPLY_DRAIN="10ms")
    assert (done.returncode, done.stderr) == (0, Facts('"new" ... 3'))
    changed = [(one["change"], one["sink"]) for one in json.loads(done.stdout)["changes"] if "kind" not in one]
    assert changed == [("+", "old"), ("-", "empty")]
    assert state(outbox) == (["new", "old"], ["old"])
    assert outbox.count("sink = 'new'") == 3
    assert relay.run("status", "--check", "--max-age=0s").returncode == 3


@pytest.mark.parametrize(("keys", "left"), [("", ["old"]), ('history = "1d"', ["new", "old"])])
def test_drained_sink_is_removed_unless_it_has_history(relay, outbox, keys, left):
    relay.configure(file("new", keys=keys))
    relay("apply")
    (outbox.folder / "relay.toml").rename(outbox.folder / "running.toml")
    outbox.insert(3)
    relay.configure(file("old"))
    with relay.start("apply", "--yes", "--keep-history", "--drain=60s") as applying:
        wait_until(lambda: state(outbox) == (["new", "old"], ["old"]))
        relay("--config=running.toml", "run", "--drain")
        assert applying.wait(90) == 0
    assert state(outbox) == (left, ["old"])


@pytest.mark.long
def test_a_key_that_moves_back_waits_for_the_ordered_sink_that_stayed(relay, outbox):
    relay.configure(file("new", keys='order = "key"'))
    relay("apply")
    outbox.insert(key="a")
    relay.configure(file("old", keys='order = "key"'))
    relay("apply", "--yes", "--drain=0s")
    outbox.insert(key="a")
    with relay.start("run") as running:
        try:
            wait_until(lambda: outbox.count("sink = 'old'", table="stuck_keys"))
            relay("messages", "cancel", "--sink=new", "--yes")
            outbox.wait_until_empty()
        finally:
            running.kill()
