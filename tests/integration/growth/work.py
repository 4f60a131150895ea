"""The work of relays, commands, metrics and the dashboard, by their own code and in this process."""

import io
import shlex
from collections import defaultdict
from contextlib import ExitStack, chdir, closing, contextmanager, redirect_stderr, redirect_stdout
from dataclasses import dataclass
from unittest.mock import patch
from uuid import UUID, uuid4

import pytest

from relay.admin.apply import apply
from relay.admin.status import read_traffic
from relay.adopt.cutover.samples import add_sample
from relay.adopt.testing.mover import SteppedMover
from relay.basics.statements import statement
from relay.claims.shard_queue import ShardQueue
from relay.cli import main
from relay.config.load import load
from relay.config.settings import Settings
from relay.dashboard import search
from relay.dashboard.app import PAGES
from relay.database.connection import Database
from relay.database.scans import NO_FLOORS
from relay.maintenance import sink_switches
from relay.maintenance.destinations import DestinationProbes
from relay.maintenance.floors import Floors
from relay.maintenance.history_retention import HistoryRetention
from relay.maintenance.next_due import NextDue
from relay.maintenance.rerouting import Rerouting
from relay.maintenance.ticks import Ticks
from relay.process.drain import is_drained
from relay.telemetry.stats_collector import StatsCollector
from relay.write.checks import new_job_id
from tests.harness.cutover import TABLE
from tests.harness.dashboard import Stage, links, next_page, staged
from tests.harness.maintenance import maintain
from tests.harness.sql_path import Paths
from tests.harness.walk import CONFIGURATION, taken, walk

ADOPTION = """
[adopt.jobs]
library = "table"
done = "delete"
table = "jobs"
sink = "rows"
kind = "kind"
run_at = "run_at"
ahead = 100

[cutover.jobs]
shadow = "marked"

[adopt.events]
library = "table"
done = "delete"
table = "events"
sink = "rows"
native_workers = "none"
kind_is = "event"
message_id = "id"
takeover_wait = 0
ahead = 100
"""
EVENTS = "create table events (id uuid primary key default gen_random_uuid(), payload jsonb default '1')"
BOUNDS = {
    "relay.dashboard.lists.WINDOW": 300,
    "relay.dashboard.lists.SEARCH_S": 0.0,
    "relay.dashboard.groups.WINDOW": 300,
    "relay.dashboard.groups.SAMPLE_PAGES": 2,
    "relay.dashboard.search.FIRST_PAGES": 4,
    "relay.dashboard.search.MAX_PAGES": 4,
    "relay.dashboard.views.overview.MAX_HELD": 100,
    "relay.telemetry.stats_collector.MAX_ROWS": 100,
    "relay.telemetry.stats_collector.MAX_SCHEDULED": 100,
    "relay.telemetry.stats_collector.SAMPLE_PAGES": 5,
    "relay.maintenance.sink_switches.MAX_MESSAGES": 100,
    "relay.maintenance.expiry.MAX_MESSAGES": 3,
    "relay.claims.stuck_keys.UNPARK_MESSAGES": 100,
    "relay.claims.priority.overtaking.MAX_SCAN_ROWS": 500,
    "relay.claims.priority.overtaking.MAX_EXTRA_PER_SHARD": 100,
    "relay.admin.messages.BATCH_MESSAGES": 100,
    "relay.admin.erase_search.STEP_ROWS": 500,
    "relay.database.pages.PAGES": 20,
}
"""The limits of one statement's work, lowered so that the smaller outbox reaches them too."""

ORDINARY = """
insert into relay.outbox (sink, kind, key, payload)
select case when n % 2 = 0 then 'rows' else 'keys' end, 'made', 'key ' || n % 500, '1' from generate_series(1, 4000) n;
insert into relay.outbox (sink, kind, payload, run_at)
select 'rows', 'later', '1', now() + interval '1 h' from generate_series(1, 600);
update relay.outbox set run_at = now() - interval '1 h' where kind = 'later';
insert into relay.outbox (sink, kind, key, payload) select 'keys', 'waiting', 'stuck', '1' from generate_series(1, 200);
update relay.outbox set run_at = 'infinity' where kind = 'waiting';
insert into relay.stuck_keys (sink, key_hash, key, upto, retry_at)
values ('keys', relay.hash_of('stuck', null), 'stuck', 0, now());
"""
REQUEUED = """
insert into relay.outbox (sink, kind, key, payload, created_at, due_at)
select 'other', 'made', n, '1', now() - interval '1 h', now() from generate_series(1, 1200) n
"""
CHOSEN = """
insert into relay.outbox (sink, kind, key, payload, dedupe_key, run_at)
select sink, 'chosen', 'chosen ' || n, '1', 'chosen ' || n, case when n % 2 = 0 then now() + interval '1 h' end
  from unnest(array['rows', 'keys']) sink, generate_series(1, 8) n
"""
LISTS = [
    *(f"/messages?sink={sink}&state={state}" for sink in ("rows", "keys") for state in ("due", "later", "retrying")),
    *("/messages?sink=keys&state=keys", "/messages?sink=keys&state=keys&key=hot", "/messages?sink=rows&state=held"),
    *("/messages?sink=keys&kind=none", "/dead?sink=rows", "/dead?sink=keys", "/dead?error=none&expired=yes"),
    *("/keys?sink=rows", "/keys?sink=keys&all=1", "/sinks/rows", "/sinks/keys"),
    *(f"/search?q={text}&after={start}" for text in ("5", "a=b") for start in search.STARTS),
]
BY_HAND = [
    *(
        "write/write/cancel",
        "write/write/reschedule",
        "celery/celery/cancel_task",
        "celery/celery/waiting_tasks",
        "admin/messages/stored_failures",
    ),
    *("write/write/cancel_kind", "write/write/reschedule_kind", "write/write/job_state"),
    *(
        "django/django/unrouted_kinds",
        "django/django/has_messages",
        "admin/messages/hand_over",
        "maintenance/maintenance/promote_each_sink",
    ),
    *(f"adopt/cutover/ramp/{name}" for name in ("dead", "failed_since", "copies", "retried", "in_history", "oldest")),
    "adopt/cutover/ramp/local_jobs",
    *("adopt/cutover/gates/sink", "doctor/common/first_in_line", "doctor/common/estimate_due"),
    *(
        "adopt/cutover/verify/undelivered",
        "admin/apply/history",
        "admin/erase/owners",
        "history/replay/undelivered",
        "history/replay/count_copies",
    ),
    *(
        "admin/dead/not_requeued",
        "admin/dead/requeued_in_history",
        "admin/dead/requeued_sink",
        "claims/settle/postpone_keys",
    ),
    *(
        "claims/settle/write_ledger",
        "python_jobs/consuming/keys",
        "python_jobs/consuming/waiting",
        "python_jobs/consuming/stored",
        "python_jobs/consuming/claim",
        "python_jobs/consuming/set_expiry",
        "delivery/running/delete_message",
        "delivery/running/withdraw_message",
        "delivery/running/lock_message",
        "maintenance/history/prune",
    ),
    *("dashboard/dashboard/blockers", "dashboard/dashboard/sample_dead_groups"),
]
"""Statements whose callers need a broker, a framework or a rare event. They get `VALUES`, and else null."""
VALUES = {
    "sink": "keys",
    "source": "keys",
    "adoption": "jobs",
    "dedupe_key": "none",
    "scheduled": False,
    "each": 10,
    "message_id": UUID(new_job_id()),
    "message_ids": [uuid4()],
    "shared": [uuid4()],
    "ids": [0],
    "kinds": ["none"],
    "shards": [0],
    "sinks": ["keys"],
    "hashes": [0],
    "most": 100,
    "pages": 2,
    "below": 2**62,
    "ctids": [],
    "now": 2e9,
    "steps": [0.0],
    "until": "infinity",
    "rows": 100,
    "keys": ["hot"],
    "digests": ["0"],
    "expiries": [2e9],
    "group": "0",
    "places": ["(0,1)"],
}


@dataclass
class Work:
    stage: Stage
    settings: Settings
    database: Database

    def command(self, line, *, exits=(0,)):
        """What `relay LINE` prints on standard output."""
        printed, notices = io.StringIO(), io.StringIO()
        with redirect_stdout(printed), redirect_stderr(notices), pytest.raises(SystemExit) as ended:
            main(shlex.split(line))
        assert ended.value.code in exits, f"relay {line}: {printed.getvalue()}{notices.getvalue()}"
        return printed.getvalue()

    def poll(self):
        """What an idle relay asks all the time."""
        asked = {"worker": "a worker", "sinks": ["rows", "keys"], "waits": [0.0, 0.05]}
        self.database.query(statement("process/process/poll"), asked | NO_FLOORS)
        self.database.query(statement("maintenance/maintenance/next_due"), dict(NO_FLOORS))
        Floors(self.database).run()
        maintain(self.database)
        HistoryRetention(self.database).run()
        Rerouting(self.database).run()
        is_drained(self.database, ["rows", "keys"])

    def look(self):
        """Read the outbox in every way, and change nothing."""
        self.poll()
        StatsCollector(self.database, "a test").collect()
        self.database.query(statement("telemetry/bottlenecks/top_key"), {**NO_FLOORS, "sink": "keys", "rows": 16})
        nothing = uuid4()
        for line in (
            *("status --check", "doctor", "holds", "audit", "keys blocked --all", "dead list", "dead list --sink rows"),
            *("messages list", "messages list --sink rows", f"messages show {nothing.hex[:24]}"),
            *(f"dead show {nothing.hex[:24]}", f"trace {nothing.hex[:24]}", "trace --key none"),
        ):
            self.command(line, exits=(0, 1, 3))
        read_traffic(self.database)
        with self.stage.serve() as served:
            user = served.user()
            for path in [*(path for path in PAGES if "{" not in path), *LISTS]:
                if following := next_page(user.page(path)):
                    user.page(following)

    def deliver(self):
        """Claim and settle in every way, among some thousand ordinary messages."""
        self.stage.sql(ORDINARY)
        walk(self.database, self.settings)
        self.command("status")
        self.stage.sql("update relay.schedules set next_tick = date_trunc('year', now(), 'UTC')")
        assert Ticks(self.database, NextDue(self.database, DestinationProbes(self.database, dict))).run().freed == 1

    def operate(self):
        """Change a few messages in every way."""
        self.stage.sql(CHOSEN)
        self.stage.kill("key in ('chosen 1', 'chosen 3')")
        self.stage.deliver("key = 'chosen 5' and sink = 'keys'")
        self.stage.sql(
            "insert into relay.stuck_keys (sink, key_hash, key, upto)"
            " select 'keys', relay.hash_of(key, null), key, 0 from unnest(array['chosen 1', 'chosen 3']) key"
        )
        ((dead,),) = self.stage.sql("select max(id) from relay.dead")
        for line in (
            "messages show --dedupe-key 'chosen 2' --sink rows --payload",
            "messages list --state later --limit 1",
            "messages cancel --key 'chosen 2' --dry-run",
            "messages cancel --key 'chosen 2' --yes",
            "messages now --key 'chosen 4' --yes",
            "messages move --sink rows --key 'chosen 6' --to-sink other --yes",
            "messages move --sink rows --key 'chosen 7' --to-sink other --dry-run",
            "hold --kind chosen --reason test",
            f"dead show {dead} --payload",
            "dead requeue --kind chosen --dry-run",
            "keys release --sink keys 'chosen 3'",
            "replay --sink keys --key 'chosen 5' --yes",
        ):
            self.command(line)
        with self.stage.serve() as served:
            user = served.user("root")
            for path in ("/", f"/search?q=a=b&after={search.STARTS[-1]}"):
                user.page(path)
            for name in ("dead", "messages"):
                link = links(user.page(f"/{name}?sink=rows"), f"/{name}/")[0]
                user.page(f"{link}{'&' if '?' in link else '?'}show=text")
            user.act("requeue", id=str(dead))
        for line in (
            "release-hold --all",
            f"erase {dead} --yes",
            "erase --key 'chosen 1' --yes",
            "erase --key 'chosen 5' --yes",
            "dead discard --kind chosen --yes",
        ):
            self.command(line)
        self.command("empty", exits=(1,))
        for name in BY_HAND:
            since = 0.0 if name.startswith("adopt/") else "-infinity"
            self.database.run(statement(name), defaultdict(type(None), VALUES, since=since))

    def cut_over(self):
        """Move a few jobs of a table to the outbox, and back."""
        adoption = self.settings.adopt["jobs"]
        self.stage.sql("insert into jobs (kind, payload) select 'job', '1' from generate_series(1, 5)")
        for line in ("start jobs", "shadow jobs", "shadow jobs --off", "set jobs 100"):
            self.command(f"cutover {line}")
        for workers in ("stop", "remain"):
            SteppedMover(
                adoption.model_copy(update={"native_workers": workers}), self.database, wait=lambda _: False
            ).round()
        add_sample(self.database, adoption)
        self.command("cutover status jobs")
        self.command("verify jobs", exits=(0, 3))
        self.command("cutover rollback jobs --yes")

    def bridge(self):
        """Move a few rows on the SQL path."""
        self.stage.sql("insert into events select from generate_series(1, 5)")
        paths = Paths()
        SteppedMover(self.settings.adopt["events"], self.database, wait=lambda _: False, count_rows=paths).round()
        assert paths == {"sql": 5}

    def reconfigure(self):
        """Give the ordered sink's kinds to another one, and change the shards."""
        file = self.stage.folder / "commands" / "relay.toml"
        self.stage.sql("insert into relay.outbox (sink, kind, payload) values ('unrouted', 'made', '1')")
        file.write_text(file.read_text().replace('"keyed.*"\nsink = "keys"', '"keyed.*"\nsink = "other"'))
        self.command("apply --yes")
        self.stage.sql("insert into relay.outbox (kind, key, payload) values ('keyed.new', 'new', '1')")
        claims = ShardQueue(self.database, self.settings.sinks["other"], "a worker")
        claims.release(taken(claims), unknown=False, reason=None)
        sink_switches.advance(self.database)
        for (number,) in self.database.query(statement("maintenance/sink_switches/list")):
            params = {"id": number, "sink": "keys", "messages": sink_switches.MAX_MESSAGES}
            self.database.query(statement("maintenance/sink_switches/unrun"), params)
        self.command("reshard other 0 --yes")
        self.command("apply --yes")
        self.command("reshard other 0 --yes")

    def find_oldest(self):
        """Ask for the status of a sink whose first messages do not show which is the oldest."""
        self.stage.sql("delete from relay.outbox where sink = 'other'")
        self.stage.sql(REQUEUED)
        self.command("status")


OTHER = """
[sinks.other]
type = "memory"
order = "key"
shards = 2

[schedules.yearly]
cron = "0 0 1 1 *"
kind = "tick"

[[routes]]
kind = "keyed.*"
sink = "keys"
"""


@contextmanager
def working(url, folder):
    """A `Work` on a database with the sinks `rows`, `keys` and `other`, and no messages."""
    file = folder / "commands" / "relay.toml"
    file.parent.mkdir(parents=True)
    file.write_text(CONFIGURATION + OTHER + ADOPTION)
    with ExitStack() as stack:
        stack.enter_context(patch.dict("os.environ", RELAY_DATABASE_URL=url))
        stack.enter_context(chdir(file.parent))
        for name, bound in BOUNDS.items():
            stack.enter_context(patch(name, bound))
        stage = stack.enter_context(staged(url, folder))
        stage.sql(TABLE)
        stage.sql(EVENTS)
        settings = load(file, {"RELAY_DATABASE_URL": url})
        database = stack.enter_context(closing(Database(url)))
        apply(database, settings)
        database.close()
        yield Work(stage, settings, database)
