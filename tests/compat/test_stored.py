"""On a database that a release has filled: its data opens whole, and commands and endpoints answer as they did."""

import json
import re
from contextlib import contextmanager
from datetime import datetime
from functools import partial

import pytest
import requests

from relay import job_state
from tests.compat.deployment import Deployment, copies, in_stream
from tests.compat.filled import IN_DOUBT, JID, fill, write_captured
from tests.compat.releases import PREVIOUS, TREE, side_by_side, title, with_migration
from tests.harness.catalog import differences
from tests.harness.facts import Facts
from tests.servers.base import LOCALHOST, autocommit, wait_until
from tests.servers.postgres import new_database

pytestmark = pytest.mark.timeout(900)

DELIVERED = "00000000-0000-4000-8000-000000000001"
COMMANDS = {
    2: [
        "status --json",
        "status --check",
        "migrate --check",
        "config show --json",
        "apply --json",
        "dead list --json",
        "dead show {dead} --payload --json",
        "dead show 999999",
        "keys blocked --all --json",
        "keys release blocked --sink keys --json",
        "dead requeue --sink file --yes --json",
        "dead discard --all --yes --json",
        "publish stream.made [1] --key k --header a=b --json",
        "enqueue jobs.made [1] --run-at 1h --dedupe-key once --json",
        "publish stream.made not-json",
        "pause no-such-sink --reason none",
        "resume paused",
        "init",
    ],
    20: [
        "doctor --json",
        "messages list --json",
        "messages show --dedupe-key tomorrow --payload --json",
        "messages delay --dedupe-key tomorrow --until 2d --yes --json",
        "messages now --dedupe-key tomorrow --yes --json",
        "messages cancel --dedupe-key typing --yes --json",
        "hold --key k2 --reason none --json",
        "holds --json",
        "release-hold --all --json",
        f"trace {DELIVERED} --json",
        "replay --sink stream --from 1h --yes --json",
        "reshard keys 4 --dry-run --json",
        "audit --json",
        "watchdog --once --json",
        "adopt list --json",
        "adopt inventory todo --json",
        "cutover status todo --json",
        "cutover leaks todo --json",
        # The released job has no relay. With the usual minute, the result would depend on how long the commands took.
        "verify todo --max-age 1d --json",
        "cutover rollback todo --yes --json",
        "cutover finish todo",
    ],
    25: [
        "sinks --json",
        "routes --json",
        "status --sink paused --json",
        "cutover status --json",
        "publish stream.made [1] --priority urgent --json",
        "pause paused --reason again --json",
        "dead show 999999 --json",
        # Without a relay, the reserved job would make a real erasure by key fail.
        "erase --key d --dry-run --json",
        "erase 999999 --yes --json",
    ],
    35: [f"messages show {JID} --json", "apply --drain --json"],
    39: ["adopt plan notes --sink-type redis-stream --json", "adopt inventory notes --payload --json"],
    40: ["messages list --running --json", "messages list --sink billing --json", "dead list --sink billing --json"],
    41: [
        "adopt plan chores --sink-type local --json",
        "adopt plan errands --json",
        "cutover status chores --json",
        "verify notes --max-age 1d --json",
        "cutover recover notes --json",
        "cutover recover notes --renamed nothing",
        "cutover rollback chores --yes --json",
    ],
    42: [
        "messages show --dedupe-key retrying --payload --json",
        "schedules pause due --reason none --json",
        "schedules run written --json",
        "schedules resume written --json",
        "schedules resume no-such-schedule",
        "apply --unless-replaced --json",
    ],
    43: ["adopt forget events --json", "adopt forget no_such_table", "compare notes", "migrate --beside-debezium"],
    45: ["doctor --sink main --json"],
    46: ["adopt plan captured --sink-type kafka --json", "compare captured --switch-steps"],
}
"""Command lines by the schema of the first release that had them."""
ROUTES = ["healthz", "readyz", "livez", "metrics"]
CONDITIONS = "select adoption, claim_condition from relay.head_starts where claim_condition is not null"
"""The digests that applications have copied into the claims of their own workers."""
NEEDS_NO_BROKER = ["--sink", "paused"]
"""So a relay on a copy of the database leaves the brokers as they are."""


def of_release(by_schema, release):
    return [item for schema, items in by_schema.items() if schema <= release.schema for item in items]


@contextmanager
def copy_of(filled, postgres, folder):
    original = filled.deployment
    with new_database(postgres, original.url.rpartition("/")[2]) as url:
        folder.mkdir()
        deployment = Deployment(original.release, url, folder)
        deployment.configure(filled.sinks, **filled.sections)
        yield deployment


@pytest.fixture
def before_and_after(filled, postgres_server, tmp_path):
    """Each version, with a copy of the database of its own."""
    copy = partial(copy_of, filled, postgres_server(18))
    with copy(tmp_path / "before") as before, copy(tmp_path / "after") as after:
        if before.release.schema == 2:  # Draining these claims would use up what the brokers hold.
            for one in (before, after):
                one.sql("delete from relay.claims where sink = 'once'")
        after.must(TREE, "migrate")
        yield (before.release, before), (TREE, after)


@pytest.fixture
def just_filled(release, postgres_server, kafka, elasticmq, tmp_path):
    """SQS remembers the message in doubt for only five minutes, and a delivery uses the messages up."""
    with fill(release, postgres_server(18), kafka, elasticmq, tmp_path) as filled:
        yield filled


def test_each_message_is_delivered_once(release, just_filled, kafka, elasticmq):
    filled, deployment = just_filled, just_filled.deployment
    assert {sink for (sink,) in deployment.sql("select sink from relay.claims")} >= set(IN_DOUBT)
    if release.schema == 2:
        refused = deployment.run(TREE, "migrate")
        assert (refused.returncode, refused.stderr) == (1, Facts("Kafka ... changed: once. ... relay run --drain"))
        deployment.must(release, "run", "--drain", "--sink", "once")
    deployment.must(TREE, "migrate")
    (deployment.folder / "relay.toml").rename(deployment.folder / "replaced.toml")
    deployment.configure(filled.sinks | {"nowhere": {"type": "file"}}, **filled.sections)
    use_source_tables(filled)
    if release.schema >= 42:
        assert_jobs_have_their_states_and_attempts(filled)
        assert deployment.sql("select name, reason from relay.schedule_pauses") == [("written", "for the upgrade")]
        deployment.must(TREE, "schedules", "resume", "written")
    if release.schema >= 40:
        positions = dict(deployment.sql("select name, next_tick from relay.schedules"))
        assert_failures_are_listed_and_hold_their_key(deployment)
        filled.write("events.made", "consumed after the upgrade", key="'failing'")
        filled.written["consumed after the upgrade"] = "billing"
    if release.schema >= 41:
        assert deployment.count("delayed_jobs") == 1
        conditions = deployment.sql(CONDITIONS)
        deployment.sql("update relay.head_starts set claim_condition = null")
    free_what_waits(deployment)
    with deployment.relay(TREE):
        if release.schema >= 20:
            wait_until(lambda: not deployment.sql("select from todo"), what="the last native job being moved")
        if release.schema >= 39:
            left = "select from notes union all select from relay.reserved_jobs"
            wait_until(lambda: not deployment.sql(left), what="the reserved job being moved")
        if release.schema >= 40:
            wait_until(lambda: not deployment.count("schedules", "next_tick < now()"), what="the due tick")
            jobs = list(filled.written.values()).count("billing")
            wait_until(lambda: len(deployment.in_file("billing")) >= jobs, timeout=90, what="the consumer's jobs")
        if release.schema >= 41:
            left = "select from chores union all select from relay.delayed_jobs"
            wait_until(lambda: not deployment.sql(left), what="the delayed job being moved")
            wait_until(lambda: deployment.sql(CONDITIONS) == conditions, what="the same claim condition")
        wait_until(lambda: not deployment.count("outbox"), timeout=90, interval=0.1, what="an empty outbox")

    payloads = {sink: in_stream(filled.redis, sink) for sink in ("stream", "ordered", "moved")}
    payloads["jobs"] = [json.dumps(json.loads(job)["args"]) for job in filled.redis.lrange("queue:default", 0, -1)]
    payloads["once"] = [record.value for record in kafka.read(filled.topic)]
    payloads["fifo"] = [message["Body"] for message in elasticmq.take(filled.queue)]
    for sink in ("file", "keys", "paused", "nowhere", "billing", "slow"):
        payloads[sink] = [copy["data"] for copy in deployment.in_file(sink)]
    found = {(sink, name): count for sink in payloads for name, count in copies(payloads[sink]).items()}
    assert found == {(sink, name): 1 for name, sink in filled.written.items()}
    keys = list(copies(payloads["keys"]))
    assert keys.index("blocks its key") < keys.index("behind a dead one")
    assert keys.index("holds its key up") < keys.index("behind a retry")
    assert ["relay.at" in copy["headers"] for copy in deployment.in_file("file")].count(True) == 1
    if release.schema >= 20:
        assert deployment.count("history", "key = 'd'") == 1
        deployment.must(TREE, "verify", "todo")
    if release.schema >= 40:
        of_key = [
            name for name in copies(payloads["billing"]) if name not in ("consumed and dead", "consumed and running")
        ]
        assert of_key == ["consumed and retrying", "consumed behind a retry", "consumed after the upgrade"]
        assert deployment.count("dead") == 0
        ticks = [copy["headers"] for copy in deployment.in_file("paused") if "relay.tick" in copy["headers"]]
        sent = {one["relay.schedule"]: datetime.fromisoformat(one["relay.tick"]) for one in ticks}
        assert sent == dict.fromkeys(positions, positions["due"])
        assert deployment.sql("select next_tick from relay.schedules") == [(positions["written"],)] * 2
    if release.schema >= 42:
        assert states_of_jobs(filled) == {name: {"slow": "done"} for name in filled.job_ids}
        # The tree knows the release's file only if both compute the same digest.
        restart = deployment.must(TREE, "--config", "replaced.toml", "apply", "--unless-replaced", "--json")
        assert json.loads(restart.stdout)["replaced"]


@pytest.mark.long
@pytest.mark.parametrize("release", [PREVIOUS], indirect=True, ids=title)
def test_what_a_release_stores_in_the_new_schema_is_delivered_once(
    release, postgres_server, kafka, elasticmq, tmp_path
):
    with fill(release, postgres_server(18), kafka, elasticmq, tmp_path, migrated_by=TREE) as filled:
        test_each_message_is_delivered_once(release, filled, kafka, elasticmq)


def use_source_tables(filled):
    deployment = filled.deployment
    if deployment.release.schema >= 43:
        assert "public.events" in deployment.run(TREE, "status", "--check").stdout, "its trigger is missing"
    if deployment.release.schema >= 46:
        write_captured(filled, "captured after the upgrade")


def free_what_waits(deployment):
    (deployment.folder / "healed").touch()
    steps = [
        "apply", "resume paused", "dead requeue --all --yes", "messages now --state later --state retrying --yes",
        "keys release stuck --sink keys",
    ]  # fmt: skip
    if deployment.release.schema >= 20:
        steps += ["release-hold --all", "dead requeue --expired --yes"]
        deployment.sql("update todo set run_at = now()")
    if deployment.release.schema >= 40:
        steps += ["keys release failing --sink billing"]
    for step in steps:
        deployment.must(TREE, *step.split())


def assert_failures_are_listed_and_hold_their_key(deployment):
    stored = ["events.later", *["events.long"] * (deployment.release.schema >= 41), "events.made"]
    for command, kinds in (("dead", ["events.bad"]), ("messages", stored)):
        listed = deployment.must(TREE, command, "list", "--sink", "billing", "--json").stdout
        assert sorted(re.findall(r'"kind": ?"(.*?)"', listed)) == kinds
    assert deployment.sql("select relay.is_key_waiting('billing', 'failing')") == [(True,)]


def states_of_jobs(filled):
    with autocommit(filled.deployment.url) as conn:
        return {name: job_state(conn, job_id).sinks for name, job_id in filled.job_ids.items()}


def assert_jobs_have_their_states_and_attempts(filled):
    assert states_of_jobs(filled) == {state: {"slow": state} for state in filled.job_ids}
    for command, state, numbers in (("dead", "dead", [1, 2]), ("messages", "retrying", [1])):
        for options in ([], ["--payload"]):
            shown = filled.deployment.must(TREE, command, "show", filled.job_ids[state], "--json", *options)
            attempts = json.loads(shown.stdout)["failed_attempts"]
            assert [one["attempt"] for one in attempts] == numbers
            for one in attempts:
                assert "in bill" in one["traceback"]
                assert ("ValueError: no such customer" in one["traceback"]) == bool(options)


def fields(value, path=""):
    """The paths of a JSON document, each with its type; null fits every type."""
    if isinstance(value, dict):
        return {path, *(found for key, item in value.items() for found in fields(item, f"{path}.{key}"))}
    if isinstance(value, list):
        return {path, *(found for item in value for found in fields(item, f"{path}[]"))}
    kind = "number" if type(value) in (int, float) else type(value).__name__
    # Which of these two is null depends on how soon the broker answers.
    return {path} if value is None or path.endswith((".consume.lag", ".consume.reason")) else {path, f"{path}: {kind}"}


def test_commands_keep_their_exit_codes_and_json_fields(release, before_and_after):
    def answers(version, deployment):
        ((dead,),) = deployment.sql("select min(id) from relay.dead")
        if release.schema >= 20:  # `status` shows a rate only shortly after its last use.
            deployment.sql("update relay.paces set tokens_at = now() + interval '1 hour'")
        if deployment.sql("select to_regclass('relay.cutover_samples')") != [(None,)]:
            # A rate counts from a sample once that is a minute old, which might happen between the two versions.
            deployment.sql("update relay.cutover_samples set at = at - interval '2 minutes'")
        for line in of_release(COMMANDS, release):
            done = deployment.run(version, *line.format(dead=dead).split())
            assert done.stdout or "--json" not in line, f"{line}: {done.stderr}"
            yield line, done.returncode, fields(json.loads(done.stdout)) if "--json" in line else set()

    before, after = (list(answers(*one)) for one in before_and_after)
    assert {code for _, code, _ in before} == {0, 1, 2, 3}
    assert [(line, code) for line, code, _ in after] == [(line, code) for line, code, _ in before]
    assert {old[0]: old[2] - new[2] for old, new in zip(before, after, strict=True) if old[2] - new[2]} == {}


def series(text):
    """Each metric with its type, and each label of it."""
    samples = re.findall(r"^(relay_\w+)\{(.*)\}", text, re.MULTILINE)
    labels = {(name, label) for name, labels in samples for label in re.findall(r'(\w+)="', labels)}
    return set(re.findall(r"^# TYPE (relay_\w+) (\w+)", text, re.MULTILINE)) | labels


@side_by_side
def test_a_relay_keeps_its_routes_and_metrics(before_and_after):
    found = []
    for version, deployment in before_and_after:
        deployment.sql("update relay.sinks set paused_at = null, paused_reason = null where name = 'paused'")
        deployment.sql("delete from relay.relays; delete from relay.claims; delete from relay.figures")
        # A due probe deletes a destination whose only message is unparked, and might come for one version only.
        deployment.sql("update relay.destinations set retry_at = now() + interval '1 hour'")
        with deployment.relay(version, *NEEDS_NO_BROKER) as relay:
            wait_until(lambda: relay.ready() and relay.metric("relay_messages_total", outcome="delivered"))
            wait_until(lambda: 'state="dead"' in relay.get("metrics") or "relay_dead" in relay.get("metrics"))
            answers = {path: get(relay.port, path) for path in ROUTES}
        assert {answer.status_code for answer in answers.values()} == {200}
        documents = {path: one.json() for path, one in answers.items() if "json" in one.headers["Content-Type"]}
        found.append(series(answers["metrics"].text) | fields(documents))
    assert len(found[0]) > 10
    assert found[0] - found[1] == set()


def get(port, path):
    with requests.Session() as session:
        session.trust_env = False
        return session.get(f"http://{LOCALHOST}:{port}/{path}", timeout=60, allow_redirects=False)


@with_migration
def test_the_rows_are_unchanged(release, before_and_after):
    (_, before), (_, after) = before_and_after
    # The history's daily tables may be renamed, so their rows are read through their parent.
    tables = """select relname from pg_class where relnamespace = 'relay'::regnamespace and relkind = 'r'
        and oid not in (select inhrelid from pg_inherits where inhparent = to_regclass('relay.history_batches'))"""
    if release.schema == 2:  # It counted an attempt at the claim, and marked the row.
        before.sql("""update relay.outbox set attempts = attempts - 1, claim_token = null
                       where claim_token in (select token from relay.claims)""")
    compared = 0
    for (table,) in set(before.sql(tables)) - {("migrations",)}:
        old, new = ([row for (row,) in one.sql(f"select to_jsonb(t) from relay.{table} t")] for one in (before, after))
        assert [row for row in old if not any(row.items() <= other.items() for other in new)] == [], table
        assert len(new) == len(old)
        compared += len(old)
    assert compared > 38


@with_migration
def test_the_schema_equals_a_new_one(release, before_and_after, relay_database_url):
    _, (_, after) = before_and_after
    expected = {"function route", "function group_of"}  # They are compiled from the routes.
    if release.schema == 2:
        expected |= {f"{what} {name}_v1" for what in ("function", "grant") for name in ("publish", "enqueue")}
    elif release.schema < 44:  # The ledger keeps its key while a cut-over runs.
        expected |= {"constraint relay.ledger", "relation ledger_pkey", "column ledger_pkey", "order ledger_pkey"}
    assert differences(after.url, relay_database_url) <= expected
