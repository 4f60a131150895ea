"""Which sinks one relay serves, look by look: real loops on a real database, and no process.
(`tests/e2e/test_sinks_served.py` starts relays.)

In the same way could go: a loop that ends late, a sink that is taken out of the configuration while it waits, a
configuration that cannot be read at that moment.
"""

from __future__ import annotations

import json
import threading
from collections.abc import Callable, Iterator, Mapping
from contextlib import closing
from typing import Any

import psycopg
import pytest
from structlog.testing import capture_logs

from relay.admin.apply import apply
from relay.config.load import load, load_usable
from relay.config.settings import Settings
from relay.database.connection import Database
from relay.errors import ConfigError, UsageError
from relay.process import supervisor
from relay.process.context import Context
from relay.process.registration import Registration, SinkRegistration, register
from relay.process.supervisor import STARTING, Supervisor
from sinks import memory
from sinks.base import DELIVERED, Message, Outcome
from tests.harness.facts import Facts
from tests.servers.base import wait_until

MEMORY = {"type": "memory", "lease": "20s", "send_timeout": "5s"}
DESTINATION = "sinks.memory.MemorySink"


class Relay:
    """The part of a relay that looks after its sinks."""

    def __init__(self, url: str, *only: str, **sinks: Mapping[str, Any]) -> None:
        self.url = url
        self.sinks: dict[str, Mapping[str, Any]] = dict(sinks)
        settings = self.load()
        self.context = Context(settings)
        self.database = self.context.database("maintenance")
        self.supervisor = Supervisor(settings, self.load, self.context, self.database, only)
        self.registered: list[dict[str, SinkRegistration]] = []

    def load(self) -> Settings:
        return load_usable(None, {"RELAY_DATABASE_URL": self.url, "RELAY_SINKS": json.dumps(self.sinks)})

    def register(self) -> Mapping[str, float]:
        said = self.supervisor.registrations()
        self.registered.append(said)
        return register(self.database, Registration(self.context.relay_name, "here", "1", None, {}, said))

    def look(self) -> list[str]:
        """Look once; what was logged."""
        with capture_logs() as logged:
            self.supervisor.reconcile(self.register)
        return [event["code"] for event in logged]

    def served(self) -> dict[str, int]:
        """How many workers each sink has."""
        names = [worker.engine.name for worker in self.supervisor.workers]
        return {name: names.count(name) for name in names}

    def began(self) -> bool:
        return self.supervisor.began

    def until_served(self, **sinks: int) -> None:
        """Looks until these have so many workers, as loops end when they have finished."""

        def served() -> bool:
            self.look()
            return self.served() == sinks

        wait_until(served, what=f"{sinks} being served")

    def waits(self) -> dict[str, str | None]:
        return {name: said.waits for name, said in self.supervisor.registrations().items()}

    def close(self) -> None:
        self.context.shutdown.stop()
        self.supervisor.stop()
        wait_until(lambda: not self.supervisor.alive(), what="the loops' end")
        self.database.close()


@pytest.fixture
def relay(relay_database_url: str) -> Iterator[Callable[..., Relay]]:
    made: list[Relay] = []

    def make(*only: str, **sinks: Mapping[str, Any]) -> Relay:
        made.append(Relay(relay_database_url, *only, **sinks))
        return made[-1]

    yield make
    for each in made:
        each.close()
    for name in ("main", "other"):
        memory.forget(name)


Make = Callable[..., Relay]


def applied(url: str, **sinks: Mapping[str, Any]) -> None:
    with closing(Database(url)) as database:
        apply(database, load(None, {"RELAY_DATABASE_URL": url, "RELAY_SINKS": json.dumps(sinks)}))


def sql(url: str, text: str, *parameters: Any) -> None:
    with psycopg.connect(url, autocommit=True) as connection:
        connection.execute(text.encode(), parameters or None)


def test_what_is_applied_is_served(relay: Make, relay_database_url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    applied(relay_database_url, main=MEMORY, other=MEMORY)
    one = relay(main={**MEMORY, "workers": 2}, other={**MEMORY, "lease": "10s"})
    assert one.supervisor.names == ["main", "other"]
    assert one.supervisor.shortest_lease() == 10.0
    assert (one.served(), one.supervisor.alive(), one.began()) == ({}, False, False)
    assert one.look() == ["sink_served"] * 2
    assert one.began()
    assert one.served() == {"main": 2, "other": 1}
    assert one.supervisor.healthy()
    assert one.supervisor.alive()
    with monkeypatch.context() as patch:
        patch.setattr(one.supervisor._sinks["main"].group, "healthy", lambda: False)
        assert not one.supervisor.healthy(), "a thread of one of them is gone"
    assert one.registered[0] == {name: SinkRegistration(DESTINATION, STARTING) for name in ("main", "other")}
    assert one.registered[-1] == {name: SinkRegistration(DESTINATION, None) for name in ("main", "other")}
    workers = one.supervisor.workers
    one.look()
    assert one.supervisor.workers == workers
    sql(relay_database_url, "insert into relay.outbox (kind, payload, sink) values ('made', '1', 'main')")
    wait_until(lambda: len(memory.delivered("main")) == 1)


def test_only_what_is_asked_for_is_served(relay: Make, relay_database_url: str) -> None:
    applied(relay_database_url, main=MEMORY, other=MEMORY)
    one = relay("other", main=MEMORY, other=MEMORY)
    one.look()
    assert (one.supervisor.names, one.served()) == (["other"], {"other": 1})


def test_one_that_is_not_applied_waits_until_it_is(relay: Make, relay_database_url: str) -> None:
    applied(relay_database_url, main=MEMORY)
    one = relay(main=MEMORY, other=MEMORY)
    assert one.look() == ["sink_served", "sink_not_served"]
    assert one.served() == {"main": 1}
    assert one.waits() == {"main": None, "other": Facts("relay apply")}
    assert one.registered[-1]["other"] == SinkRegistration(None, one.waits()["other"])
    assert one.look() == [], "it was said"
    applied(relay_database_url, main=MEMORY, other=MEMORY)
    assert one.look() == ["config_reloaded", "sink_served"]
    assert one.served() == {"main": 1, "other": 1}


def test_shards_of_the_database_count(relay: Make, relay_database_url: str) -> None:
    applied(relay_database_url, main={**MEMORY, "order": "key", "shards": 4})
    one = relay(main={**MEMORY, "order": "key", "shards": 8})
    assert one.look() == ["sink_served", "shards_differ"]
    (worker,) = one.supervisor.workers
    assert worker.engine._settings.shards == 4


def rival(one: Relay, worker: str, destination: str, since: float, waits: str | None = None) -> None:
    """Another relay, which says that."""
    said = {"main": {"destination": destination, "waits": waits, "since": since}}
    sql(
        one.url,
        "insert into relay.relays (worker, sinks) values (%s, %s::jsonb)"
        " on conflict (worker) do update set sinks = excluded.sinks, seen_at = clock_timestamp()",
        worker,
        json.dumps(said),
    )


def test_one_that_is_delivered_elsewhere_waits_for_that_relay_s_end(relay: Make, relay_database_url: str) -> None:
    applied(relay_database_url, main=MEMORY, other=MEMORY)
    one = relay(main=MEMORY, other=MEMORY)
    rival(one, "another", "elsewhere", 1.0)
    assert one.look() == ["sink_not_served", "sink_served"]
    assert one.served() == {"other": 1}
    assert "relay another delivers it to elsewhere" in str(one.waits()["main"])
    sql(one.url, "delete from relay.relays where worker = 'another'")
    assert one.look() == ["sink_served"], "it is looked for its end each time"
    assert one.served() == {"main": 1, "other": 1}


def test_one_that_is_served_ends_where_another_relay_was_first(relay: Make, relay_database_url: str) -> None:
    """While all are served, the others are asked about now and then only."""
    applied(relay_database_url, main=MEMORY)
    one = relay(main=MEMORY)
    one.look()
    one.supervisor._conflict_timer.restart(0)
    one.look()
    rival(one, "another", "elsewhere", 1.0)
    one.look()
    assert one.served() == {"main": 1}
    one.supervisor._conflict_timer.restart(0)
    assert one.look() == ["sink_not_served"]
    one.until_served()
    assert not one.supervisor.alive()


def test_changed_settings_are_taken_up_when_somebody_asks_for_it(relay: Make, relay_database_url: str) -> None:
    applied(relay_database_url, main=MEMORY, other=MEMORY)
    one = relay(main=MEMORY, other=MEMORY)
    one.look()
    workers = {worker.engine.name: worker for worker in one.supervisor.workers}
    one.sinks["main"] = {**MEMORY, "workers": 3}
    one.look()
    assert one.served() == {"main": 1, "other": 1}, "nobody has asked for it"
    one.supervisor.reload()
    assert one.look()[0] == "config_reloaded"
    one.until_served(main=3, other=1)
    assert workers["other"] in one.supervisor.workers, "what is as it was goes on"
    assert workers["main"] not in one.supervisor.workers
    assert one.waits() == {"main": None, "other": None}
    one.supervisor.reload()
    now = one.supervisor.workers
    one.look()
    assert one.supervisor.workers == now


def slowly_sending(one: Relay) -> threading.Event:
    """Let `one` be in the middle of sending a message to "main"; it is done once the event is set."""
    sending, go = threading.Event(), threading.Event()

    def slow(message: Message) -> Outcome:
        sending.set()
        assert go.wait(60)
        return DELIVERED

    memory.intercept("main", slow)
    sql(one.url, "insert into relay.outbox (kind, payload, sink) values ('made', '1', 'main')")
    one.look()
    assert sending.wait(60)
    return go


def test_loops_that_end_late_hold_up_no_other(relay: Make, relay_database_url: str) -> None:
    """What is being sent is finished first. Meanwhile the others are looked after, and its place is taken by nobody."""
    applied(relay_database_url, main=MEMORY, other=MEMORY)
    one = relay(main=MEMORY, other=MEMORY)
    go = slowly_sending(one)
    for name in ("main", "other"):
        one.sinks[name] = {**MEMORY, "workers": 2}
    one.supervisor.reload()
    one.until_served(main=1, other=2)
    assert one.waits() == {"main": "restarting with changed settings", "other": None}
    assert one.supervisor.healthy(), "one that is to end is not missed"
    go.set()
    wait_until(lambda: len(memory.delivered("main")) == 1)
    one.until_served(main=2, other=2)


def test_one_that_is_taken_out_finishes_first(
    relay: Make, relay_database_url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Its claims are kept alive until then, and nobody tries to begin it again. The same goes for one whose lease is
    made longer: what is under way has the old one."""
    applied(relay_database_url, main=MEMORY, other=MEMORY)
    one = relay(main={**MEMORY, "lease": "12s"}, other=MEMORY)
    go = slowly_sending(one)
    one.sinks["main"] = {**MEMORY, "lease": "60s"}
    one.supervisor.reload()
    one.look()
    assert one.supervisor.shortest_lease() == 12.0
    del one.sinks["main"]
    one.supervisor.reload()
    one.look()
    assert one.served() == {"main": 1, "other": 1}
    assert one.supervisor.shortest_lease() == 12.0

    def fail(*_: object) -> None:
        raise AssertionError

    monkeypatch.setattr(supervisor, "reload_sink", fail)
    one.supervisor._retry_timer.restart(0)
    one.look()
    go.set()
    one.until_served(other=1)
    assert one.supervisor.shortest_lease() == 20.0


def test_one_that_is_taken_out_ends_and_is_forgotten(relay: Make, relay_database_url: str) -> None:
    applied(relay_database_url, main=MEMORY, other=MEMORY)
    one = relay(main=MEMORY, other=MEMORY)
    one.look()
    del one.sinks["other"]
    one.supervisor.reload()
    one.until_served(main=1)
    one.look()
    assert one.supervisor.names == ["main"]


def test_a_configuration_that_is_wrong_is_not_taken_up(
    relay: Make, relay_database_url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    applied(relay_database_url, main=MEMORY)
    one = relay(main=MEMORY)
    one.look()

    def fail() -> Settings:
        raise ConfigError(["it is gone"])

    monkeypatch.setattr(one.supervisor, "_load", fail)
    one.supervisor.reload()
    assert one.look() == ["config_rejected"]
    assert one.look() == [], "it is asked for anew"
    assert one.served() == {"main": 1}


def test_one_that_becomes_wrong_goes_on_as_it_was(relay: Make, relay_database_url: str) -> None:
    applied(relay_database_url, main=MEMORY)
    one = relay(main=MEMORY)
    one.look()
    one.sinks["main"] = {**MEMORY, "no such key": 1}
    one.supervisor.reload()
    assert one.look() == ["config_reloaded", "config_rejected"]
    assert (one.served(), one.waits()) == ({"main": 1}, {"main": None})


def test_one_that_is_wrong_is_tried_again_now_and_then(
    relay: Make, relay_database_url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A file that was missing may be there. One that is not in the configuration any more is not tried."""
    monkeypatch.setattr(supervisor, "RETRY_INTERVAL_S", 3600.0)
    applied(relay_database_url, main=MEMORY, other=MEMORY)
    one = relay(main=MEMORY, other={**MEMORY, "keep": "maybe"})
    assert one.look() == ["sink_served", "sink_not_served"]
    assert one.served() == {"main": 1}
    assert "keep" in str(one.waits()["other"])
    tried: list[str] = []
    made = load_usable(
        None, {"RELAY_DATABASE_URL": one.url, "RELAY_SINKS": json.dumps({"main": MEMORY, "other": MEMORY})}
    ).sinks["other"]

    def again(_: Settings, name: str) -> Any:
        tried.append(name)
        if len(tried) == 1:
            raise ConfigError(["still wrong", "in two ways"])
        return made

    monkeypatch.setattr(supervisor, "reload_sink", again)
    one.look()
    assert tried == [], "it was tried a moment ago"
    one.supervisor._retry_timer.restart(0)
    one.look()
    assert one.waits()["other"] == "still wrong; in two ways"
    one.look()
    assert tried == ["other"]
    one.supervisor._retry_timer.restart(0)
    assert "sink_served" in one.look()
    assert one.served() == {"main": 1, "other": 1}


def test_loops_that_cannot_be_made_are_one_sink_s_trouble(
    relay: Make, relay_database_url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    applied(relay_database_url, main=MEMORY, other=MEMORY)
    one = relay(main=MEMORY, other=MEMORY)
    made = supervisor.new_worker_group

    def loops(context: Context, settings: Settings, sink: Any, *rest: str) -> Any:
        if sink.name == "main":
            raise OSError("no descriptor left")
        return made(context, settings, sink, *rest)

    monkeypatch.setattr(supervisor, "new_worker_group", loops)
    one.look()
    one.look()
    assert one.served() == {"other": 1}
    assert one.waits() == {"main": "OSError: no descriptor left", "other": None}


@pytest.mark.parametrize(
    ("sinks", "only", "error", "text"),
    [
        ({}, (), UsageError, "[sinks.NAME] ... no relay.toml"),
        ({"main": MEMORY}, ("other",), UsageError, "got none"),
        ({"main": {**MEMORY, "keep": "maybe"}}, (), ConfigError, "keep"),
    ],
)
def test_a_relay_that_could_serve_nothing_does_not_start(
    relay_database_url: str, sinks: Mapping[str, Any], only: tuple[str, ...], error: type[Exception], text: str
) -> None:
    with pytest.raises(UsageError) as raised:
        Relay(relay_database_url, *only, **sinks)
    assert type(raised.value) is error
    assert str(raised.value) == Facts(text)


@pytest.mark.parametrize("key", ["url", "client.db"])
def test_a_new_address_in_a_secret_file_moves_all_relays_together(relay, relay_database_url, redis_url, tmp_path, key):
    before, after = ("redis://127.0.0.1:1/0", redis_url) if key == "url" else ("1", "2")
    (secret := tmp_path / "address").write_text(before)
    reference = f"${{file:{secret}}}"
    address = {"url": reference} if key == "url" else {"url": redis_url, "client": {"db": reference}}
    sink = {"type": "redis-stream", **address}
    applied(relay_database_url, main=sink)
    first, second = relay(main=sink), relay(main=sink)
    first.until_served(main=1)
    second.until_served(main=1)
    old = first.registered[-1]["main"].destination

    secret.write_text(after)
    first.until_served()
    assert second.context.relay_name in first.waits()["main"]
    wait_until(lambda: "sink_served" in second.look())
    first.until_served(main=1)
    assert first.registered[-1]["main"].destination == second.registered[-1]["main"].destination != old


def test_a_changed_secret_restarts_only_its_sink_and_only_if_it_is_valid(relay, relay_database_url, tmp_path):
    (secret := tmp_path / "workers").write_text("1")
    applied(relay_database_url, main=MEMORY, other=MEMORY)
    running = relay(main={**MEMORY, "workers": f"${{file:{secret}}}"}, other=MEMORY)
    running.look()
    workers = running.supervisor.workers
    secret.unlink()
    assert running.look() == ["secrets_rejected"]
    secret.write_text("")
    assert (running.look(), running.supervisor.workers) == ([], workers)

    # Neither a rejected configuration nor one that was not reloaded takes part.
    running.sinks["main"] = {**MEMORY, "no such key": 1}
    running.supervisor.reload()
    assert "config_rejected" in running.look()
    running.sinks["other"] = {**MEMORY, "workers": 3}
    secret.write_text("2")
    running.until_served(main=2, other=1)
    assert (running.look(), running.supervisor.workers[-1]) == ([], workers[-1])


@pytest.mark.parametrize("url", ["redis://127.0.0.1:1/{}", "redis://:{}@127.0.0.1:1/0"], ids=["database", "password"])
def test_an_emptied_secret_file_takes_effect_only_with_a_reload(relay, relay_database_url, tmp_path, url):
    (secret := tmp_path / "secret").write_text("3")
    sink = {"type": "redis-stream", "url": url.format(f"${{file:{secret}}}")}
    applied(relay_database_url, main=sink)
    running = relay(main=sink)
    running.until_served(main=1)
    workers = running.supervisor.workers

    secret.write_text("\n")
    assert "secrets_rejected" in running.look()
    assert running.supervisor.workers == workers
    running.supervisor.reload()
    wait_until(lambda: "sink_served" in running.look())
    assert running.supervisor.workers != workers
