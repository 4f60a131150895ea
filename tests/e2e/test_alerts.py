"""Real Prometheus with the rules that ship: every alert fires when its cause is made, and Grafana's queries find data.

Only times are scaled: each `for`, and each limit that is written as minutes * 60.
"""

from __future__ import annotations

import json
import math
import re
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import psycopg
import pytest

from relay.telemetry.stats_gauges import METRICS
from tests.harness import counted_broker
from tests.harness.outbox import Outbox
from tests.harness.scripted import ScriptedBroker
from tests.servers.base import free_port, wait_until
from tests.servers.postgres import migrate
from tests.servers.prometheus import Prometheus, promtool, run_prometheus
from tests.servers.redis import run_redis
from tests.servers.standby import STANDBY_NAME, Pair, new_pair

pytestmark = pytest.mark.timeout(900)

ROOT = Path(__file__).parents[2]
SHIPPED = ROOT / "relay" / "telemetry" / "monitoring"
RULES = (SHIPPED / "alerts.yml").read_text()
SCALED = re.sub(r"(\d+) \* 60\b", r"\1 * 0.2", re.sub(r"for: \w+", "for: 1s", RULES))
CONNECTIONS = 100
SCRIPTS: dict[str, dict[str, Any]] = {
    "fine": {},
    "down": {"batch": "unavailable"},
    "denied": {"kinds": {"denied": {"do": "hold", "destination": "queue-1"}}},
    "flaky": {"kinds": {"flaky": "retry"}},
    "picky": {"kinds": {"picky": "reject"}},
    "refused": {},
    "paused": {},
    "forgotten": {},
    "hung": {"hang": True},
}
NAMES = (*SCRIPTS, "blind", "unmeasured", "overrun", "expiring")
RAMP = "insert into relay.cutover_log (adoption, step, share, details) values (%s, 'ramp', 1, %s)"
REFUSE = """
create function public.refuse() returns trigger language plpgsql as $$ begin raise 'not today'; end $$;
create trigger refuse before delete on relay.outbox for each row when (old.sink = 'refused') execute function refuse()
"""


@dataclass
class Scene:
    """A primary with a standby, a sink for each kind of trouble, and Prometheus."""

    pair: Pair
    outbox: Outbox
    prometheus: Prometheus
    ports: list[int]
    stack: ExitStack
    caused: set[str]

    def fires(self, *expected: tuple[str, dict[str, str]]) -> None:
        """Wait until each of these alerts fires, with these labels."""
        for name, labels in expected:
            wanted = {"alertname": name, "alertstate": "firing", **labels}.items()
            wait_until(
                lambda wanted=wanted: any(wanted <= one.items() for one, _ in self.prometheus.query("ALERTS")),  # type: ignore[misc]
                timeout=180,
                interval=0.5,
                what=f"{name} {labels}",
            )
            self.caused.add(name)

    def fired(self) -> set[str]:
        return {labels["alertname"] for labels in self.prometheus.alerts()}

    def connect(self, url: str | None = None) -> psycopg.Connection[Any]:
        return self.stack.enter_context(psycopg.connect(url or self.outbox.url, autocommit=True))


@pytest.fixture
def scene(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Scene]:
    with ExitStack() as stack:
        pair = stack.enter_context(
            new_pair(max_connections=CONNECTIONS, max_notify_queue_pages=64, autovacuum_naptime=3)
        )
        redis = stack.enter_context(run_redis("redis:7.0"))
        with redis.client() as client:
            client.execute_command("acl", "setuser", "default", "-xinfo", "-xlen")
        outbox = Outbox(pair.primary, tmp_path, ScriptedBroker(tmp_path / "hung"))
        migrate(outbox.url)
        sinks: dict[str, dict[str, Any]] = {name: {"folder": str(tmp_path / name)} for name in SCRIPTS}
        for name, script in SCRIPTS.items():
            (tmp_path / name).mkdir()
            ScriptedBroker(tmp_path / name).script(**script)
        sinks["picky"] |= {"order": "key", "shards": 1, "after_dead": "block"}
        sinks["flaky"] |= {"max_attempts": 3}
        sinks["hung"] |= {"lease": "2s"}
        window = {"depth": 100, "open_after": "1s"}
        sinks["blind"] = {"type": "redis-stream", "url": redis.url, "stream": "events", "window": window}
        variables = counted_broker.install(tmp_path, monkeypatch)
        outbox.configure(
            sinks | _consumers(stack, redis.url),
            routes=[{"kind": name, "sink": name} for name in sinks],
            adopt={
                "stuck": {
                    "library": "table",
                    "done": "delete",
                    "table": "stuck",
                    "sink": "fine",
                    "kind_is": "a",
                    "run_at": "at",
                }
            },
        )
        outbox.sql("create table stuck (id integer primary key, payload text, at timestamptz)")
        outbox.environment |= variables
        ports = [free_port(), free_port()]
        prometheus = stack.enter_context(run_prometheus(SCALED, ports, every="1s"))
        yield Scene(pair, outbox, prometheus, ports, stack, set())


def _consumers(stack: ExitStack, blind_url: str) -> dict[str, dict[str, Any]]:
    """Sinks that consume a stream which cannot be measured, one that has lost an entry, and a queue that is too old."""
    redis = stack.enter_context(run_redis("redis:7.0"))
    with redis.client() as client:
        client.xadd("trimmed", {"payload": "{}"})
        client.xtrim("trimmed", 0, approximate=False)
    local = {"type": "local", "handlers": {"*": "builtins:repr"}}
    queue = {"type": "counted", "messages": 1, "retention_seconds": 1}
    return {
        "hidden": {"type": "redis-stream", "url": blind_url},
        "trimmed": {"type": "redis-stream", "url": redis.url},
        "queue": queue,
        "unmeasured": {**local, "consume": {"sink": "hidden"}},
        "overrun": {**local, "consume": {"sink": "trimmed"}},
        "expiring": {**local, "consume": {"sink": "queue"}},
    }


@pytest.mark.long
def test_every_alert_fires_when_its_cause_is_made(scene: Scene) -> None:
    scene.fires(("RelayNoFigures", {}))
    assert scene.fired() == {"RelayNoFigures"}
    served = [part for name in NAMES if name not in ("forgotten", "hung") for part in ("--sink", name)]
    with scene.outbox.relay(*served, port=scene.ports[0]) as relay:
        # Prometheus has to see a counter before it rises.
        wait_until(lambda: scene.prometheus.query('relay_reaped_total{sink="hung"}'), timeout=180, interval=0.5)
        expected = _trouble_the_sinks(scene.outbox)
        _hang_and_kill_a_relay(scene)
        scene.fires(*expected)
        assert scene.fired() - scene.caused <= {
            "RelayVacuumHeldBack",
            "RelayReplicationLag",
            "RelayFiguresIncomplete",
        }, "only a busy machine can cause these, at scaled times"
        _trouble_the_database(scene)
        assert promtool("check", "metrics", given=relay.get("metrics")) == (0, "")
        _ask_as_grafana_does(scene)
    assert scene.caused == set(re.findall(r"alert: (\w+)", RULES))
    about = {(labels.get("sink"), labels["alertname"]) for labels in scene.prometheus.alerts()}
    assert {name for sink, name in about if sink == "paused"} == {"RelaySinkPaused"}
    assert not {name for sink, name in about if sink == "fine"} - {"RelayDeliveryLate", "RelaySinkNotServed"}


def _trouble_the_sinks(outbox: Outbox) -> list[tuple[str, dict[str, str]]]:
    outbox.sql(REFUSE)
    outbox.sql("update relay.sinks set paused_at = now(), paused_reason = 'test' where name = 'paused'")
    outbox.insert(50, kind="flaky")
    for kind in ("fine", "down", "denied", "picky", "refused", "paused", "forgotten", "no route"):
        outbox.insert(2, kind=kind, key="a")
    outbox.insert(sink="mistyped")
    outbox.sql("insert into relay.holds (kind, reason, since) values ('none', 'forgotten', now() - interval '30 days')")
    for name, state in (("sick", "stepped_back"), ("left", "running")):
        ramp = {
            "state": state,
            "checked_at": 0,
            "plan": {"interval": 10},
            "checks": [{"name": "dead", "result": "fails"}],
        }
        outbox.sql("insert into relay.cutovers (adoption, share, ledger) values (%s, 1, gen_random_uuid())", name)
        outbox.sql(RAMP, name, json.dumps({"ramp": ramp}))
    ramps = [
        ("RelayRampSteppedBack", {"adoption": "sick", "checks": "dead"}),
        ("RelayRampUnattended", {"adoption": "left"}),
    ]
    outbox.sql("insert into stuck values (1, 'not json', now() - interval '1 hour')")
    outbox.sql("insert into relay.source_tables (name) values ('public.dropped')")
    tables = [
        ("RelaySourceTableLate", {"table": "public.stuck"}),
        ("RelaySourceTableStopped", {"table": "public.dropped"}),
    ]
    by_sink = {
        "RelaySinkUnavailable": "down",
        "RelayDestinationUnavailable": "denied",
        "RelayManyRetries": "flaky",
        "RelayDeadMessages": "picky",
        "RelayKeysBlocked": "picky",
        "RelayCannotSettle": "refused",
        "RelaySinkPaused": "paused",
        "RelaySinkNotServed": "forgotten",
        "RelayDeliveryLate": "forgotten",
        "RelayWindowBlind": "blind",
        "RelaySourceLagUnknown": "unmeasured",
        "RelaySourceLostMessages": "overrun",
        "RelaySourceRetention": "expiring",
    }
    without = [("RelayMessagesWithoutSink", {"sink": sink}) for sink in ("unrouted", "(unknown)")]
    return [
        *((name, {"sink": sink}) for name, sink in by_sink.items()),
        *without,
        *ramps,
        *tables,
        ("RelayHoldOld", {}),
    ]


def _hang_and_kill_a_relay(scene: Scene) -> None:
    """Its sink ignores every time-out."""
    scene.outbox.environment["RELAY_HTTP_STUCK_AFTER"] = "1s"
    with scene.outbox.relay("--sink", "hung", port=scene.ports[1]) as relay:
        scene.outbox.insert(kind="hung")
        wait_until(scene.outbox.broker.calls)
        instance = {"instance": f"127.0.0.1:{relay.port}"}
        scene.fires(("RelayStuck", instance), ("RelayNotReady", instance))
        wait_until(lambda: "sink hung" in json.loads(relay.get("livez"))["stuck"])
        assert not relay.healthy()
        relay.kill()
    scene.fires(("RelayClaimsLost", {"sink": "hung"}))


def _trouble_the_database(scene: Scene) -> None:
    admin = scene.connect()
    admin.execute("alter table relay.outbox set (autovacuum_enabled = off)")
    admin.execute("alter table relay.holds set (autovacuum_vacuum_threshold = 0)")
    admin.execute("insert into relay.holds (reason, until) values ('over', now()); delete from relay.holds")
    with admin.transaction(force_rollback=True):
        admin.execute("insert into relay.outbox (kind, payload) select 'fine', '{}' from generate_series(1, 11000)")
    admin.execute("select pg_stat_force_next_flush()")
    admin.execute("update relay.witnesses set written_at = written_at - interval '1 hour'")
    admin.execute("select pg_create_physical_replication_slot('left_behind', true)")
    # The holder is on the standby: the primary knows only a transaction id of it, and no time.
    scene.connect(scene.pair.standby).execute("begin isolation level repeatable read; select pg_wal_replay_pause()")
    deaf = scene.connect()
    deaf.execute("listen other")
    deaf.execute("begin")
    admin.execute("select count(pg_notify('other', n || repeat('x', 7000))) from generate_series(1, 45) n")
    # One part of a reading needs this view.
    admin.execute("alter view relay.messages rename to hidden")
    while scene.outbox.sql("select sum(numbackends) from pg_stat_database")[0][0] < CONNECTIONS - 5:
        scene.connect()
    scene.fires(
        ("RelayTableNotVacuumed", {"table": "outbox"}),
        ("RelaySlotInactive", {"slot": "left_behind"}),
        ("RelayReplicationLag", {"standby": STANDBY_NAME}),
        ("RelayVacuumHeldBack", {}),
        ("RelayDatabaseRewound", {}),
        ("RelayNotificationQueueFilling", {}),
        ("RelayFiguresIncomplete", {}),
        ("RelayConnectionsHigh", {}),
    )


def _ask_as_grafana_does(scene: Scene) -> None:
    dashboard = json.loads((SHIPPED / "grafana.json").read_text())
    queries = [target["expr"] for panel in dashboard["panels"] for target in panel.get("targets", ())]
    for variable in dashboard["templating"]["list"][1:]:
        selector, label = re.findall(r"label_values\((.+), (\w+)\)", variable["query"])[0]
        queries.append(f"count by ({label}) ({selector})")
    assert len(queries) > 30
    for query in queries:
        asked = query.replace("$job", "relay").replace("$sink", ".+").replace("$__rate_interval", "15m")
        wait_until(
            lambda asked=asked: any(not math.isnan(value) for _, value in scene.prometheus.query(asked)),  # type: ignore[misc]
            timeout=120,
            interval=0.5,
            what=f"data for {query}",
        )


def test_gaps_in_the_gauges_silence_no_alert(tmp_path: Path) -> None:
    """Every other reading fails. That is too short for RelayNoFigures, and for every `for`."""
    series = {"series": 'relay_backlog_oldest_due_seconds{sink="a"}', "values": "900 900 stale _ " * 10}
    firing = {"expr": 'count(ALERTS{alertname="RelayDeliveryLate", alertstate="firing"})'}
    checks = [{**firing, "eval_time": f"{at}s", "exp_samples": [{"labels": "{}", "value": 1}]} for at in (300, 345)]
    case = {"interval": "15s", "input_series": [series], "promql_expr_test": checks}
    test = {"rule_files": [str(SHIPPED / "alerts.yml")], "evaluation_interval": "15s", "tests": [case]}
    (tmp_path / "test.yml").write_text(json.dumps(test))
    code, said = promtool("test", "rules", str(tmp_path / "test.yml"))
    assert code == 0, said
    assert set(re.findall(r"(?<!last_over_time\()relay_\w+", RULES)) & {*METRICS} == {"relay_figures_timestamp_seconds"}


def test_the_rules_are_valid_and_each_has_its_runbook() -> None:
    code, said = promtool("check", "rules", "--lint-fatal", str(SHIPPED / "alerts.yml"))
    assert code == 0, said
    names = re.findall(r"alert: (\w+)", RULES)
    anchors = re.findall(r"runbook: relay docs operations/troubleshooting.md#(\w+)", RULES)
    assert anchors == [name.lower() for name in names]
    page = (ROOT / "docs/operations/troubleshooting.md").read_text()
    assert re.findall(r"^## (Relay\w+)$", page, re.MULTILINE) == names
