"""The message_id of an adopted job, when the table gives an id away twice."""

import json
from contextlib import closing

import psycopg
import pytest

from relay.adopt.libraries import table_checks
from relay.adopt.polling.table_transfer import move
from relay.config.load import load
from tests.harness.cutover import ADOPT, PATIENT, TABLE
from tests.harness.outbox import Outbox
from tests.harness.scripted import ScriptedBroker
from tests.servers.base import wait_until
from tests.servers.postgres import migrate
from tests.servers.standby import new_pair

ADD = "insert into jobs (kind, account, payload) select 'Send', 'a', json_build_array(n) from generate_series(1, %s) n"


def test_a_job_whose_move_was_undone_is_the_same_message(outbox):
    outbox.sql(TABLE)
    outbox.configure(adopt={"jobs": ADOPT})
    outbox.sql(ADD, 1)
    adoption = load(None, outbox.environment).adopt["jobs"]

    def moved():
        with closing(psycopg.connect(outbox.url)) as conn:
            table_checks.check(conn, adoption)
            assert move(conn, adoption, 10, ()).moved == 1
            return conn.execute("select headers ->> 'native_id', message_id from relay.outbox").fetchone()

    first = moved()
    assert moved() == first
    outbox.sql("truncate jobs restart identity")
    outbox.sql(ADD, 1)
    other = moved()
    assert (other[0], other[1] == first[1]) == (first[0], False)


@pytest.mark.parametrize("has_times", [True, pytest.param(False, marks=pytest.mark.long)])
def test_new_jobs_reach_a_fifo_queue_after_a_failover(elasticmq, tmp_path, has_times):
    queue = elasticmq.new_queue(fifo=True)
    sink = {"type": "sqs", "queue": queue, "client": elasticmq.client, **PATIENT}
    adopt = {key: value for key, value in ADOPT.items() if has_times or key != "run_at"}

    def deliver(url, jobs):
        outbox = Outbox(url, tmp_path, ScriptedBroker(tmp_path))
        outbox.configure({"main": sink}, adopt={"jobs": adopt})
        outbox.sql(ADD, jobs)
        assert outbox.run_relay("run", "--drain").returncode == 0
        return elasticmq.take(queue)

    with new_pair() as pair, psycopg.connect(pair.standby, autocommit=True) as standby:
        migrate(pair.primary)
        with psycopg.connect(pair.primary) as conn:
            conn.execute(TABLE if has_times else f"{TABLE}; alter table jobs drop column run_at")
        pair.catch_up()
        standby.execute("select pg_promote()")
        wait_until(lambda: standby.execute("select not pg_is_in_recovery()").fetchone()[0])
        # The former primary goes on for a while. The new one has lost these jobs, and draws their ids again.
        assert len(deliver(pair.primary, 200)) == 200
        arrived = deliver(pair.standby, 100)
    assert sorted(json.loads(one["Body"])[0] for one in arrived) == list(range(1, 101))
