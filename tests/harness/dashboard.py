"""A dashboard on a port of its own, with the least rights, and people who use it over HTTP."""

from __future__ import annotations

import html
import re
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import psycopg
import pytest
import requests
from psycopg.conninfo import make_conninfo

from relay.admin.apply import apply
from relay.adopt.cutover import steps
from relay.adopt.cutover.ramp.state import Check, Plan, Progress, Tally
from relay.config.load import load, load_usable
from relay.dashboard.server import Server
from relay.database.connection import Database
from relay.telemetry.stats_collector import StatsCollector
from tests.harness.command import SINKS
from tests.servers.base import wait_until

PASSWORD = "correct horse battery"
USERS = f"""
[dashboard.users]
vera = {{ password = "{PASSWORD}" }}
olga = {{ password = "{PASSWORD}", role = "operator", payloads = "masked" }}
root = {{ password = "{PASSWORD}", role = "operator", payloads = "unmasked" }}
"""
ADOPTION = """
[adopt.jobs]
library = "table"
done = "delete"
table = "jobs"
sink = "emails"
kind = "kind"
run_at = "run_at"

[cutover.jobs]
"""
PATIENT = "60s"
"""The time-out of statements, unless a test is about it: the machine may be overloaded."""

RUNNING = {"sink": "emails", "message_id": "00000000-0000-4000-8000-000000000001"}
"""The running job of `MESSAGES`, which was read from a broker."""
MESSAGES = """
insert into relay.outbox (kind, key, payload)
select 'order.created', 'o-' || n, '{"n": 1}' from generate_series(1, 5) n;
insert into relay.outbox (kind, payload, run_at)
select 'SendReminder', '[1]', now() + '1 day' from generate_series(1, 3);
insert into relay.outbox (sink, shard, kind, key, payload, run_at)
select 'orders', 0, 'order.paid', 'blocked', '{}', 'infinity' from generate_series(1, 2);
insert into relay.stuck_keys (sink, key_hash, key, upto, reason)
values ('orders', relay.hash_of('blocked', null), 'blocked', 0, 'its message is dead');
insert into relay.holds (kind, reason) values ('SendNewsletter', 'wrong template');
insert into relay.destinations (sink, destination, reason, retry_at)
values ('orders', 'refunds', 'no such topic', now());
insert into relay.relays (worker, host, version, sinks, seen_at)
values ('web-1:7:ab', 'web-1', '0.1.0', '{"emails": {"waits": null}, "orders": {"waits": null}}', now() + '1 hour');
insert into relay.claims (token, sink, worker, claimed_at, locked_until, ids)
values (gen_random_uuid(), 'emails', 'web-1:7:ab', now(), now() + '1 hour', '{0}');
insert into relay.running_jobs (relay, number, sink, message_id, kind, attempt, started_at, valid_until)
values ('web-1:7:ab', 1, 'emails', '00000000-0000-4000-8000-000000000001', 'SendReport', 1, now() - interval '5 min',
        now() + '1 hour');
"""
SCHEDULE = """
insert into relay.schedules (name, cron, timezone, kind, payload, headers, sink, priority, next_tick)
values ('nightly', '0 0 1 1 *', 'UTC', 'BuildReport', '{}', '{}', 'emails', 'normal', now() + '1 day')
"""
FAIL = """
update relay.{} set failed_attempts = relay.add_attempt(failed_attempts, true, %s, %s, %s),
                    error_texts = relay.add_attempt(error_texts, %s, %s, null, %s)
"""
DEAD = """
insert into relay.dead (id, sink, shard, kind, payload, headers, message_id, attempts, error, created_at)
select nextval('relay.outbox_id_seq'), %(sink)s, 0, %(kind)s, %(payload)s::json, '{"token": "t0p", "trace": "abc"}',
       gen_random_uuid(), 20, replace(%(error)s, '#', (n + 1000)::text), now()
  from generate_series(1, %(count)s) n
returning id
"""
KILL = """
with moved as (delete from relay.outbox where {} returning *)
insert into relay.dead (id, sink, shard, kind, key, payload, headers, message_id, dedupe_key, attempts, error,
                        created_at)
select id, sink, shard, kind, key, payload, headers, message_id, dedupe_key, 1, 'refused', created_at from moved
"""
DELIVER = """
with moved as (delete from relay.outbox where {} returning *)
insert into relay.history_batches (sink, claimed_at, worker, bytes, ids, message_ids, kinds, keys, payloads, bodies,
                                   headers, max_attempts, created_ats, transactions, destinations, positions, failures)
select sink, now(), 'web-1', 0, array_agg(id), array_agg(message_id), array_agg(kind), array_agg(key),
       array_agg(payload), array_agg(body), array_agg(headers), array_agg(max_attempts), array_agg(created_at),
       array_agg(null::xid), array_agg('topic'::text), array_agg('3:' || id),
       jsonb_object_agg(id, jsonb_build_array(attempts, past_errors || last_error, null)) filter (where attempts > 0)
  from moved
 group by sink
"""


class Client:
    """One person's browser, without scripts."""

    def __init__(self, base: str) -> None:
        self.base = base
        self.session = requests.Session()
        self.session.trust_env = False
        self.session.headers["Connection"] = "close"

    def get(self, path: str, **options: Any) -> requests.Response:
        return self.session.get(self.base + path, timeout=100, **options)

    def page(self, path: str) -> str:
        """Its HTML; it must have no problem."""
        response = self.get(path, allow_redirects=False)
        assert response.status_code == 200, words(response.text)
        assert "bad problem" not in response.text, words(response.text)
        return response.text

    def token(self) -> str:
        return str(re.findall(r'name="token" value="([^"]+)"', self.get("/login").text)[0])

    def post(self, path: str, headers: dict[str, str] | None = None, **form: Any) -> requests.Response:
        form = form if "token" in form else {"token": self.token(), **form}
        return self.session.post(self.base + path, form, headers=headers, allow_redirects=False, timeout=100)

    def count(self, action: str, **filter: Any) -> str:
        """The path of a new action."""
        response = self.post("/actions", action=action, **filter)
        assert response.status_code == 303, words(response.text)
        return response.headers["location"]

    def click(self, page: str, label: str, headers: dict[str, str] | None = None, **more: Any) -> str:
        """Send the page's first form that has a button with this label. Gives the path of the action."""
        button = rf'<button name="action" value="(\w+)"[^>]*>{label}…?</button>'
        form = next(form for form in re.findall(r"<form.*?</form>", page, re.DOTALL) if re.search(button, form))
        fields = {
            name: html.unescape(value) for name, value in re.findall(r'"hidden" name="(\w+)" value="(.*?)"', form)
        }
        path, action = re.findall(r'action="(.*?)"', form)[0], re.findall(button, form)[0]
        response = self.post(path, headers, action=action, **fields, **more)
        assert response.status_code == 303, words(response.text)
        return response.headers["location"]

    def confirm(self, path: str, reason: str = "a test") -> None:
        phrase = "".join(re.findall(r"Type <code>(.*?)</code>", self.page(path)))
        response = self.post(f"{path}/confirm", phrase=html.unescape(phrase), reason=reason)
        assert response.status_code == 303, words(response.text)

    def wait(self, path: str, state: str = "finished") -> str:
        """What the action's page says when it has this state."""
        wait_until(lambda: ">running<" not in self.page(path), timeout=100, interval=0.1, what="the action's end")
        page = self.page(path)
        assert f">{state}<" in page, words(page)
        return words(page)

    def act(self, action: str, **filter: Any) -> str:
        path = self.count(action, **filter)
        self.confirm(path)
        return self.wait(path)


@dataclass
class Served:
    """A dashboard that runs."""

    server: Server

    @property
    def base(self) -> str:
        return f"http://127.0.0.1:{self.server.port}"

    def stranger(self) -> Client:
        return Client(self.base)

    def user(self, name: str = "olga") -> Client:
        client = self.stranger()
        assert client.post("/login", name=name, password=PASSWORD).status_code == 303
        return client


@dataclass
class Stage:
    """A database with the sinks `emails` and `orders`, and a member of each of the dashboard's roles."""

    url: str
    folder: Path
    conn: psycopg.Connection[Any]

    def url_of(self, role: str, server: str | None = None) -> str:
        return make_conninfo(server or self.url, user=f"{role}_{self.conn.info.dbname}")

    def sql(self, text: str, *values: Any) -> list[tuple[Any, ...]]:
        cursor = self.conn.execute(text.encode(), values or None)
        return cursor.fetchall() if cursor.description else []

    def count(self, source: str) -> int:
        return int(self.sql(f"select count(*) from relay.{source}")[0][0])

    def dead(self, count: int = 1, **columns: str) -> list[int]:
        """Ids of new dead messages. A `#` in the error becomes a number that differs."""
        values = {"sink": "emails", "kind": "SendReceipt", "payload": "{}", "error": "refused", **columns}
        return [id for (id,) in self.conn.execute(DEAD, {**values, "count": count})]

    def fail(self, table: str, attempt: int, error: str, traceback: str, with_text: str | None = None) -> None:
        """Add a failed attempt to each message of `outbox` or `dead`."""
        self.sql(FAIL.format(table), attempt, error, traceback, with_text is not None, attempt, with_text)

    def kill(self, condition: str) -> None:
        """Make these pending messages dead."""
        self.sql(KILL.format(condition))

    def deliver(self, condition: str) -> None:
        """Move these pending messages to the history, in one batch for each sink."""
        self.sql(DELIVER.format(condition))

    def fill(self) -> None:
        """Something for every page and every action."""
        self.sql(MESSAGES)
        self.dead(3, error="mailbox # is full", payload='{"card": {"number": "4111"}, "total": 9.90}')
        self.store_figures()

    def store_figures(self) -> None:
        with closing(Database(self.url)) as database:
            StatsCollector(database, "a test").collect()

    @contextmanager
    def serve(self, more: str = "", **keys: str | None) -> Iterator[Served]:
        """A dashboard. `more` is TOML; `keys` are of `[dashboard]`, and None leaves one out."""
        urls = {"url": self.url_of("viewer"), "operator_url": self.url_of("operator")}
        given = {"address": "127.0.0.1:0", "timeout": PATIENT, **urls, **keys}
        env = {f"RELAY_DASHBOARD_{key.upper()}": value for key, value in given.items() if value is not None}
        file = self.folder / "relay.toml"
        file.write_text(SINKS + USERS + more)
        with Server(load_usable(file, {"RELAY_DATABASE_URL": self.url, **env})).in_thread() as server:
            yield Served(server)


@contextmanager
def staged(url: str, folder: Path) -> Iterator[Stage]:
    (folder / "relay.toml").write_text(SINKS)
    with closing(Database(url)) as database:
        apply(database, load(folder / "relay.toml", {"RELAY_DATABASE_URL": url}))
    with psycopg.connect(url, autocommit=True) as conn:
        stage, names = Stage(url, folder, conn), {role: f"{role}_{conn.info.dbname}" for role in ("viewer", "operator")}
        for role, name in names.items():
            stage.sql(f"create role {name} login in role relay_{role}")
        try:
            yield stage
        finally:
            for name in names.values():
                stage.sql(f"drop owned by {name}; drop role {name}")


@pytest.fixture
def stage(relay_database_url: str, tmp_path: Path) -> Iterator[Stage]:
    with staged(relay_database_url, tmp_path) as made:
        yield made


def store_ramp(stage: Stage, state: str) -> None:
    """Give the cut-over `jobs` a ramp that is at its step of 50 %, or has stepped back from it."""
    failed = state == "stepped_back"
    failures = "3 jobs failed in the consumers in this step (limit 0); 3 of <ShipJob> with KeyError"
    checks = [
        Check(name="dead", result="passes", found="dead messages to requeue or discard: 0"),
        Check(name="consumers", result="passes", found="messages in the broker: 4 (limit 1,000)"),
        Check(name="failures", result="fails" if failed else "off", found=failures if failed else "left out"),
    ]
    times = dict.fromkeys(("started_at", "step_at", "checked_at", "verified_at", "caught_up_at"), time.time())
    now = {"step": 2, "good_share": 10, "healthy_seconds": 250, "jobs": 5120, "reason": f"failures: {failures}"}
    tallies = [Tally(share=50, since=time.time(), moved=5200, finished=5120, failed=3)]
    progress = Progress(plan=Plan(), tallies=tallies, state=state, checks=checks, **now, **times)
    with closing(Database(stage.url, brief=True)) as database, steps.running(database, "jobs") as (conn, before):
        step = "step back" if failed else "ramp"
        steps.write_share(conn, "jobs", before, 10 if failed else 50, step, {"ramp": progress.model_dump()})


def words(page: str) -> str:
    """What a person reads on a page, on one line."""
    return " ".join(
        html.unescape(re.sub(r"<[^>]*>", " ", page.partition("<main")[2].partition(">")[2] or page)).split()
    )


def links(page: str, beginning: str) -> list[str]:
    return [html.unescape(link) for link in re.findall(r'href="([^"]*)"', page) if link.startswith(beginning)]


def next_page(page: str) -> str | None:
    return next((html.unescape(link) for link in re.findall(r'href="([^"]*)" rel="next"', page)), None)
