"""The three uses, from their first command to delivery, with the commands that the README gives or links to."""

import json
import shlex

import pytest

from tests.harness.entrypoint import run_entrypoint
from tests.harness.examples import REDIS_URL, ROOT, commands
from tests.harness.facts import Facts
from tests.harness.libraries.delayed_job import DelayedJobSide
from tests.harness.redis_sinks import jobs
from tests.integration.adopt.bridge.conftest import ADD_JOBS, INSTALLED, JOB_OPTIONS, JOBS, PAGE, running
from tests.servers.base import wait_until

README = (ROOT / "README.md").read_text()


@pytest.fixture
def readme(new_team, redis_url, redis_client):
    """Returns the arguments of the commands in a section, with the addresses of the test."""
    addresses = {"postgresql:///shop": new_team.url, REDIS_URL: redis_url}

    def arguments_of(heading):
        section = README.partition(f"## {heading}\n")[2].partition("\n## ")[0]
        return [[addresses.get(word, word) for word in shlex.split(line)[1:]] for line in commands(section)]

    return arguments_of


def numbers(redis_client, queue="default"):
    return sorted(job["args"][0] for job in jobs(redis_client, queue))


def test_a_bridge_sends_the_rows_that_the_pollers_query_selects(new_team, readme, redis_client):
    team = new_team
    init, run = readme("Bridge your table")
    condition = "finished_at is null and (id % 2 = 0 or id % 3 = 0) and id > 4 and run_at <= now()"
    team.sql(f"""{JOBS}{ADD_JOBS}; alter table jobs alter run_at drop not null;
                 update jobs set run_at = case id when 8 then null else now() + '1 day' end where id in (8, 9)""")
    expected = [number for (number,) in team.sql(f"select id from jobs where {condition} order by id")]
    dialogue = team.stack.enter_context(team.relay.terminal(*init))
    dialogue.answer(condition)
    while dialogue.process.returncode is None:
        dialogue.answer(JOB_OPTIONS if "Active Job" in dialogue.screen else "y")
    assert (dialogue.process.returncode, team.installed(), jobs(redis_client)) == (0, INSTALLED, [])
    with running(team.relay, *run, RELAY_ADOPT__JOBS__TAKEOVER_WAIT="0"):
        wait_until(lambda: len(jobs(redis_client)) >= len(expected))
        team.sql("insert into relay.outbox (sink, kind, payload) values ('jobs', 'SendReceipt', '[42]')")
        wait_until(lambda: 42 in numbers(redis_client))
    assert numbers(redis_client) == [*expected, 42]


def test_a_migration_moves_goes_back_and_finishes_once_its_queue_is_read(new_team, readme, redis_client):
    team, workers = new_team, DelayedJobSide()
    init, run, some, everything, finish = readme("Migrate gradually")
    no_waiting = {"RELAY_CUTOVER__DELAYED_JOBS__GATES__VERIFIED": "1ms"}

    def add_sidekiq(name, queue):
        redis_client.sadd("processes", name)
        redis_client.hset(name, "info", json.dumps({"queues": [queue]}))
        redis_client.incr("stat:processed")

    def run_old_workers():
        count = 0
        while (job_id := workers.claim(team.conn)) is not None:
            workers.complete(team.conn, job_id)
            count += 1
        return count

    workers.create(team.url)
    workers.add(team.conn, 100, queue="mailers")
    team.relay(*init, stdin="y\n")
    team.relay("cutover", "rollback", "delayed_jobs", "--yes")
    team.relay("apply", "--setup")
    assert team.installed("delayed_jobs")[0] == [], "a deployment after a rollback"
    add_sidekiq("first", "default")
    with running(team.relay, *run):
        team.relay(*some)
        in_share = "select count(*) from delayed_jobs where relay.bucket_of(null, id::text, null) < 10"
        wait_until(lambda: team.sql(in_share) == [(0,)])
        by_old_workers = run_old_workers()
        assert 75 < by_old_workers < 100
        team.relay(*everything)
        workers.add(team.conn, 20, queue="mailers")
        wait_until(lambda: team.sql("select count(*) from relay.ledger") == [(120 - by_old_workers,)])
        refusal = team.relay.run(*finish, **no_waiting)
        assert (refusal.returncode, refusal.stderr) == (3, Facts("workers ... mailers"))
        add_sidekiq("second", "mailers")
        team.relay(*finish, **no_waiting)
    assert (len(jobs(redis_client, "mailers")), run_old_workers()) == (120 - by_old_workers, 0)


def test_a_container_sets_a_bridge_up_and_follows_a_changed_answer(new_team, volume, redis_url, redis_client):
    new_team.sql(JOBS + ADD_JOBS)
    (line,) = commands(PAGE["Run it in a container"]["console"])
    words = shlex.split(line.replace("$REDIS_URL", redis_url))
    variables = dict(word.split("=", 1) for word in words if "=" in word) | {"RELAY_DATABASE_URL": new_team.url}

    def start(**changes):
        result = run_entrypoint(volume, ["run", "--drain"], variables | changes)
        assert result.returncode == 0, result.stderr

    answer = variables["OUTBOX_RELAY_SEND"]
    start(OUTBOX_RELAY_SEND=answer.replace("'default'", "'first'"), OUTBOX_RELAY_SET="takeover_wait=0")
    new_team.sql(ADD_JOBS)
    start(OUTBOX_RELAY_SEND="queue = 'second'")
    assert [numbers(redis_client, queue) for queue in ("first", "second")] == [list(range(1, 21))] * 2
    assert new_team.installed() == INSTALLED
