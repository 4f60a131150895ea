"""Whether the alert rules stay quiet through an hour of ordinary work: real Prometheus, the rules as they ship.

Two relays deliver a few messages a second to Redis and to a function. Some attempts fail, some messages are scheduled,
some expire, and transactions stay open for a minute. Every ten minutes one relay is restarted. A sink is paused for two
minutes, and Redis stops answering for twenty seconds. It takes an hour, so `make bench` leaves it out:

    python -m benchmarks.quiet
"""

from __future__ import annotations

import os
import random
import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import psycopg

from benchmarks.report import Report
from sinks.local import Message
from tests.harness.outbox import Outbox
from tests.harness.scripted import ScriptedBroker
from tests.servers.base import free_port
from tests.servers.postgres import migrate
from tests.servers.prometheus import Prometheus, run_prometheus
from tests.servers.redis import run_redis
from tests.servers.standby import new_pair

ROOT = Path(__file__).parents[1]
SECONDS = int(os.environ.get("QUIET_SECONDS", "3600"))
DEFAULTS: dict[str, Any] = {"lease": "30s", "send_timeout": "10s", "backoff": {}}
"""Undoes what the tests scale down."""
WRITE = """
insert into relay.outbox (kind, key, payload, run_at, expires_at)
values ('event', (random() * 50)::int, '{}', null, null), ('event', (random() * 50)::int, '{}', null, null),
       ('job', null, '{}', null, null),
       ('job', null, '{}', now() + random() * interval '10 minutes',
        case when random() < 0.02 then now() + interval '1 second' end)
"""


def job(message: Message) -> None:
    if random.random() < 0.05:
        raise TimeoutError("the mail server was slow")


def main() -> None:
    report = Report("quiet")
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        redis = stack.enter_context(run_redis("redis:7.0"))
        outbox = Outbox(stack.enter_context(new_pair()).primary, folder, ScriptedBroker(folder))
        migrate(outbox.url)
        events = {"type": "redis-stream", "url": redis.url, "stream": "events", "maxlen": 1000, "order": "key"}
        jobs = {"type": "local", "handlers": {"job": "benchmarks.quiet:job"}}
        routes = [{"kind": "event", "sink": "events"}, {"kind": "job", "sink": "jobs"}]
        outbox.configure({"events": events, "jobs": jobs}, routes=routes, database={"timeout": "30s"}, **DEFAULTS)
        outbox.environment["PYTHONPATH"] = str(ROOT)
        relays = {free_port(): stack.enter_context(ExitStack()) for _ in range(2)}
        for port, running in relays.items():
            running.enter_context(outbox.relay(port=port))
        rules = (ROOT / "relay" / "telemetry" / "monitoring" / "alerts.yml").read_text()
        prometheus = stack.enter_context(run_prometheus(rules, list(relays), every="15s"))
        writer, slow = (stack.enter_context(psycopg.connect(outbox.url, autocommit=True)) for _ in range(2))
        started = time.monotonic()
        for second in range(SECONDS):
            time.sleep(max(started + second - time.monotonic(), 0.0))
            writer.execute(WRITE)
            if second % 300 in (100, 160):
                slow.execute("begin; select pg_current_xact_id()" if second % 300 == 100 else "commit")
            if second % 600 == 300:
                port = list(relays)[second // 600 % 2]
                relays[port].close()
                relays[port].enter_context(outbox.relay(port=port))
            if second in (1000, 1120):
                outbox.run_relay(*(("pause", "jobs", "--reason", "deploy") if second == 1000 else ("resume", "jobs")))
            if second == 2000:
                redis.client().client_pause(20_000)
            if second % 300 == 299:
                print(f"minute {second // 60 + 1}: fired {prometheus.alerts()}", file=sys.stderr, flush=True)
        _sum_up(report, prometheus)
    report.finish()


def _sum_up(report: Report, prometheus: Prometheus) -> None:
    rules = [rule for group in prometheus.ask("rules")["groups"] for rule in group["rules"]]
    assert all(rule["health"] == "ok" for rule in rules), "a rule that fails fires nothing"
    done = prometheus.query(f"sum by (outcome) (increase(relay_messages_total[{SECONDS}s])) > 0")
    assert done, "Prometheus has seen no work"
    for labels, messages in done:
        report.add(f"messages {labels['outcome']}", round(messages), "messages")
    for state, bar in (("pending", None), ("firing", 0)):
        names = sorted({labels["alertname"] for labels in prometheus.alerts(state)})
        versus = f"{len(rules)} rules, {SECONDS} s: {', '.join(names) or 'none'}"
        report.add(f"alerts that were {state}", len(names), "alerts", versus=versus, at_most=bar)


if __name__ == "__main__":
    main()
