"""A database and brokers that a release has filled with a message in every state that it knows."""

import json
import subprocess
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from datetime import UTC, datetime
from typing import Any

from tests.compat.deployment import SHORT_LEASE, Deployment, in_stream
from tests.servers.base import autocommit, wait_until
from tests.servers.postgres import new_database
from tests.servers.redis import DEFAULT_VERSION, run_redis

IN_DOUBT = ("stream", "ordered", "jobs", "once", "fifo")
"""Sinks whose broker has taken messages from a relay that was killed before its settle."""
ORDERED = {"order": "key", "shards": 2}
JID = "abcdef00000040008000abcd"
LAST_YEAR = "update relay.schedules set next_tick = next_tick - interval '1 year' where name = %s"
"""Makes a yearly schedule due, as if its time had come."""
WHOLE_SECONDS = """
create table {} (id bigserial primary key, kind text not null, payload jsonb not null,
                 run_at timestamptz(0) not null default date_trunc('second', now()))
"""
"""A table of jobs in which only a note tells a delayed job from a scheduled one."""


@dataclass
class Filled:
    deployment: Deployment
    sinks: dict[str, Any]
    sections: dict[str, Any]
    redis: Any
    topic: str
    queue: str
    written: dict[str, str]
    """The sink of each message, by the name that its payload begins with."""
    job_ids: dict[str, str] = field(default_factory=dict)
    """The id that `enqueue` has returned for each job of `schema42.py`, by the job's state."""

    def write(self, kind, name, **columns):
        """`columns`: SQL expressions."""
        names, values = "".join(f", {one}" for one in columns), "".join(f", {one}" for one in columns.values())
        data = "" if "body" in columns else ", payload"
        payload = "" if "body" in columns else f""", '["{name}"]'"""
        self.deployment.sql(f"insert into relay.outbox (kind{data}{names}) values ('{kind}'{payload}{values})")
        self.written[name] = kind.partition(".")[0]


@contextmanager
def fill(release, postgres, kafka, elasticmq, folder, migrated_by=None):
    """`migrated_by`: the version whose schema the release works on, by default its own."""
    with new_database(postgres) as url, run_redis(DEFAULT_VERSION) as redis, redis.client() as client:
        topic, queue = kafka.new_topic(partitions=2), elasticmq.new_queue(fifo=True)
        patient = {"lease": "8s", "send_timeout": "4s"}
        sinks = {
            "stream": {"type": "redis-stream", "url": redis.url, "stream": "stream"},
            "ordered": {"type": "redis-stream", "url": redis.url, "stream": "ordered", **ORDERED},
            "jobs": {"type": "sidekiq", "url": redis.url},
            "once": {"type": "kafka", "topic": topic, "exactly_once": True, "client": kafka.client, **patient},
            "fifo": {"type": "sqs", "queue": queue, "client": elasticmq.client, **ORDERED, **patient},
            "file": {"type": "file", "schedule": "broker"},
            "keys": {"type": "file", "after_dead": "block", **ORDERED},
            "paused": {"type": "file"},
        }
        deployment = Deployment(release, url, folder)
        sections = _add_later_features(deployment, sinks, redis.url)
        sinks = {name: SHORT_LEASE | keys for name, keys in sinks.items()}
        deployment.configure(sinks, **sections)
        deployment.must(migrated_by or release, "migrate")
        deployment.must(release, "apply")
        filled = Filled(deployment, sinks, sections, client, topic, queue, {})
        if release.schema >= 40:
            deployment.sql(LAST_YEAR, "written")
        with deployment.relay(release) as relay:
            _failed_and_waiting(filled)
            if release.schema >= 20:
                _states_of_schema_20(filled)
            if release.schema >= 25:
                filled.write("paused.made", "urgent", priority="'urgent'")
                filled.write("paused.made", "low", priority="'low'", headers="""'{"tenant": "other"}'""")
            if release.schema >= 35:
                job = {"message_id": f"'{JID}00000000'", "headers": """'{"sidekiq": {}}'"""}
                filled.write("jobs.made", "with a jid", run_at="now() + interval '1 day'", **job)
            if release.schema >= 39:
                for command in ("cutover start notes", "cutover set notes 100"):
                    deployment.must(release, *command.split())
            later = (_states_of_schema_40, _states_of_schema_41, _states_of_schema_42, _states_of_schema_43)
            for schema, add_states in enumerate(later, 40):
                if release.schema >= schema:
                    add_states(filled)
            if release.schema >= 46:
                _states_of_schema_46(filled)
            with deployment.refusing_settles(), ExitStack() as inserts:
                _in_doubt(filled, kafka, elasticmq)
                if release.schema >= 39:
                    inserts.enter_context(_job_with_head_start(filled, "notes", "reserved"))
                if release.schema >= 41:
                    inserts.enter_context(_job_with_head_start(filled, "chores", "delayed"))
                relay.kill()
        deployment.sql("update relay.relays set seen_at = seen_at - interval '30 s'")  # The killed relay is gone.
        filled.write("stream.made", "ready")
        if release.schema >= 40:
            deployment.sql(LAST_YEAR, "due")
            filled.written |= {"tick: written": "paused", "tick: due": "paused"}
        yield filled


def _add_later_features(deployment, sinks, redis_url):
    """Add the sinks and tables that the release knows, and return its further sections of the configuration."""
    release, sections = deployment.release, {}
    if release.schema >= 20:
        sinks["stream"] |= {"history": "7d", "rate": "1000/s"}
        sinks["moved"] = {"type": "redis-stream", "url": redis_url, "stream": "moved"}
        gates = {"verified": "0s", "quiet": "0s", "deployed": False}
        sections = {"adopt": {"todo": {"library": "todo", "sink": "moved"}}, "cutover": {"todo": {"gates": gates}}}
        sections["watchdog"] = {"rules": [{"role": "app", "limit": "5m"}]}
        deployment.sql(
            "create table todo (id bigserial primary key, task text not null,"
            " run_at timestamptz not null default now())"
        )
    if release.schema >= 25:
        sinks["paused"]["fair_by"] = "{header.tenant}"
    if release.schema >= 39:
        sections["adopt"]["notes"] = {
            "library": "table",
            "done": "delete",
            "table": "notes",
            "sink": "moved",
            "kind": "kind",
        }
        sections["cutover"]["notes"] = {}
        deployment.sql("create table notes (id bigserial primary key, kind text not null, payload jsonb not null)")
    if release.schema >= 40:
        sinks["events"] = {"type": "redis-stream", "url": redis_url, "stream": "events", **ORDERED}
        consume = {"consume": {"sink": "events", "group": "shop"}, "handlers": {"*": "schema40:handle"}}
        sinks["billing"] = {"type": "local", **consume, **ORDERED}
        # Half a year away, so that the real clock brings no tick.
        yearly = {"cron": f"0 0 1 {(datetime.now(UTC).month + 5) % 12 + 1} *", "timezone": "America/Lima"}
        sections["schedules"] = {
            name: {**yearly, "kind": "paused.made", "payload": [f"tick: {name}"]} for name in ("written", "due")
        }
    if release.schema >= 41:
        sinks["billing"]["handlers"] = {"*": "schema41:handle"}
        sections["adopt"]["notes"]["head_start_by"] = "reservation"
        for table, method in (("chores", "delay"), ("errands", "condition")):
            keys = {"table": table, "run_at": "run_at", "head_start_by": method}
            sections["adopt"][table] = sections["adopt"]["notes"] | keys
            sections["cutover"][table] = {"head_start": "30s"}
            deployment.sql(WHOLE_SECONDS.format(table))
    if release.schema >= 42:
        sinks["tasks"] = {"type": "local", "jobs": ["schema42"]}
        sinks["slow"] = sinks["tasks"] | {"history": "7d", "store_error_text": True}
    return sections


def _failed_and_waiting(filled):
    deployment, write = filled.deployment, filled.write
    deployment.must(deployment.release, "pause", "paused", "--reason", "for the upgrade")
    write("stream.made", "delivered", key="'d'", message_id="'00000000-0000-4000-8000-000000000001'")
    write("stream.made", "scheduled", run_at="now() + interval '1 day'", dedupe_key="'tomorrow'")
    write("file.made", "handed over", run_at="now() + interval '10 minutes'")
    write("file.bad", "dead", max_attempts="3")
    write("file.later", "retrying")
    write("keys.bad", "blocks its key", key="'blocked'")
    write("keys.later", "holds its key up", key="'stuck'")
    write("paused.made", "paused", headers="""'{"tenant": 7.10}'""")
    write("paused.made", "binary", body="""'["binary"]'::bytea""")
    write("nowhere.made", "unrouted")
    wait_until(lambda: deployment.count("dead") == 2 and deployment.count("stuck_keys") == 2, what="the failures")
    write("keys.made", "behind a dead one", key="'blocked'")
    write("keys.made", "behind a retry", key="'stuck'")
    write("file.held", "destination is missing")
    wait_until(lambda: deployment.count("outbox", "sink = 'keys' and run_at = 'infinity'") == 3, what="parked keys")
    wait_until(lambda: deployment.count("outbox", "kind = 'file.later' and run_at is not null"), what="the retry")
    wait_until(lambda: not deployment.count("outbox", "key = 'd'"), what="the first delivery")


def _states_of_schema_20(filled):
    deployment, write = filled.deployment, filled.write

    def command(*arguments):
        deployment.must(deployment.release, *arguments)

    command("hold", "--kind", "stream.stopped", "--reason", "a bug")
    write("stream.stopped", "on hold")
    write("stream.made", "expired", expires_at="now() - interval '1 s'")
    write("paused.made", "expires", expires_at="now() + interval '1 day'")
    debounce = {"dedupe_key": "'typing'", "on_duplicate": "'debounce'", "max_wait": "'2 days'"}
    write("stream.made", "debounced", run_at="now() + interval '1 day'", **debounce)
    command("cutover", "start", "todo")
    command("cutover", "set", "todo", "100")
    deployment.sql("insert into todo (task) values ('adopted and sent')")
    wait_until(lambda: deployment.count("ledger"), what="a delivery in the ledger")
    command("hold", "--kind", "todo", "--reason", "for the upgrade")
    deployment.sql("insert into todo (task) values ('adopted')")
    deployment.sql("insert into todo (task, run_at) values ('native', now() + interval '1 day')")
    filled.written |= dict.fromkeys(["adopted and sent", "adopted", "native"], "moved")
    wait_until(lambda: deployment.count("outbox", "native is not null"), what="an adopted job")
    wait_until(lambda: deployment.count("outbox", "hold is not null") == 2 and deployment.count("dead", "expired"))
    wait_until(lambda: deployment.count("destinations") and deployment.count("figures"))


def _states_of_schema_40(filled):
    deployment = filled.deployment
    failures = {"consumed and dead": "bad", "consumed and retrying": "later", "consumed behind a retry": "made"}
    for name, ending in failures.items():
        filled.write(f"events.{ending}", name, key="'other'" if ending == "bad" else "'failing'")
        filled.written[name] = "billing"

    def are_stored():
        return [deployment.count(table, "sink = 'billing'") for table in ("dead", "outbox")] == [1, 2]

    wait_until(are_stored, what="the consumer's failures")
    wait_until(lambda: not filled.redis.xpending("events", "shop")["pending"], what="their acknowledgement")
    wait_until(lambda: not deployment.count("outbox", "sink = 'events'"), what="their settle")
    wait_until(lambda: deployment.count("schedules", "last_tick is not null"), what="a tick")


def _states_of_schema_41(filled):
    deployment = filled.deployment
    for table in ("chores", "errands"):
        for command in (f"cutover start {table}", f"cutover set {table} 100"):
            deployment.must(deployment.release, *command.split())
    wait_until(lambda: deployment.count("head_starts", "claim_condition is not null"), what="a claim condition")
    filled.write("events.long", "consumed and running", key="'long'")
    filled.written["consumed and running"] = "billing"
    is_claimed = "sink = 'billing' and key = 'long' and id in (select unnest(ids) from relay.claims)"
    wait_until(lambda: deployment.count("outbox", is_claimed), what="the claim of a consumer's long job")
    wait_until(lambda: not filled.redis.xpending("events", "shop")["pending"], what="its acknowledgement")
    wait_until(lambda: not deployment.count("outbox", "sink = 'events'"), what="its settle")


def _states_of_schema_42(filled):
    deployment = filled.deployment
    deployment.must(deployment.release, "schedules", "pause", "written", "--reason", "for the upgrade")
    argv = [deployment.release.python, "-P", "-m", "schema42"]
    filled.job_ids = json.loads(subprocess.check_output(argv, env=deployment.environment, timeout=100))
    filled.written |= {f"job: {state}": "slow" for state in filled.job_ids}

    def have_their_states():
        read = "select state from relay.job_state(%s)"
        return all(deployment.sql(read, job_id) == [(state,)] for state, job_id in filled.job_ids.items())

    wait_until(have_their_states, what="a job in each state")


def _states_of_schema_43(filled):
    deployment = filled.deployment
    deployment.sql("create trigger relay_wake after insert on notes execute function relay.wake_adoption()")
    deployment.sql("create table events (id uuid, aggregateid text, type text, payload jsonb)")
    deployment.sql("create trigger relay after insert on events for each row execute function relay.accept_debezium()")
    deployment.sql("""insert into events values (gen_random_uuid(), 'e', 'paused.made', '["by a lost trigger"]')""")
    filled.written["by a lost trigger"] = "paused"
    wait_until(lambda: deployment.count("source_tables", "name = 'public.events'"), what="a remembered table")
    deployment.sql("drop trigger relay on events")


def _states_of_schema_46(filled):
    capture = "relay.capture('kind=topic', 'key=order_id')"
    filled.deployment.sql("create table captured (id uuid, order_id text, topic text, payload jsonb)")
    filled.deployment.sql(f"create trigger relay after insert on captured for each row execute function {capture}")
    write_captured(filled, "captured")


def write_captured(filled, name):
    """Write a message through the capture trigger, whose arguments name the columns."""
    filled.deployment.sql(f"""insert into captured values (gen_random_uuid(), 'c', 'paused.made', '["{name}"]')""")
    filled.written[name] = "paused"


@contextmanager
def _job_with_head_start(filled, table, state):
    """A job becomes `reserved` or `delayed` while the relay lives, and commits after the block."""
    with autocommit(filled.deployment.url) as conn:

        def has_state():
            conn.execute("begin; set constraints all immediate")
            conn.execute(f"""insert into {table} (kind, payload) values ('note', '["{state}"]')""")
            if not (found := conn.execute(f"select 1 from relay.{state}_jobs").fetchone()):
                conn.execute("rollback")
            return found

        wait_until(has_state, interval=0.1, what=f"a {state} job")
        yield
        conn.execute("commit")
    filled.written[state] = "moved"


def _in_doubt(filled, kafka, elasticmq):
    for sink in IN_DOUBT:
        filled.write(f"{sink}.made", f"in doubt: {sink}", key="'k'")

    def in_queue():
        found = elasticmq.boto().get_queue_attributes(QueueUrl=filled.queue, AttributeNames=["All"])
        return int(found["Attributes"]["ApproximateNumberOfMessages"])

    wait_until(lambda: len(in_stream(filled.redis, "stream")) == 2 and in_stream(filled.redis, "ordered"))
    wait_until(lambda: filled.redis.llen("queue:default"))
    wait_until(in_queue, interval=0.2)
    wait_until(lambda: kafka.read(filled.topic), interval=0.2, timeout=60)
