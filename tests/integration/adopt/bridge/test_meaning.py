"""A draft keeps what a row means: its tenant, its options, its priority, and its place in the order."""

import json

import pytest

from tests.harness.facts import Facts
from tests.harness.redis_sinks import jobs
from tests.integration.adopt.bridge.conftest import JOBS, SINK_OPTIONS

OUTBOX = """create table outbox (id {id} primary key, event_type text, aggregate_id text, payload jsonb not null,
                                 priority int default 100, next_retry_at timestamptz, published_at timestamptz)"""


def run_draft(team, redis_url):
    """Deliver with the draft of `relay adopt plan`, and return the plan."""
    (plan,) = team.relay.json("adopt", "plan")["plans"]
    team.relay.configure(plan["configuration"].partition("[cutover")[0].replace("${REDIS_URL}", redis_url))
    team.relay("run", "--setup", "--drain")
    return plan


def test_the_tenant_arrives_and_a_configuration_that_drops_it_gets_warnings(team, redis_url, redis_client):
    team.sql("create table pending_jobs (id serial primary key, tenant_id int, job_class text, args jsonb)")
    team.sql("insert into pending_jobs values (1, 77, 'Mail', '[1]')")
    assert run_draft(team, redis_url)["guesses"]["headers"] == Facts("tenant_id")
    assert [(job["tenant_id"], job["args"]) for job in jobs(redis_client)] == [(77, [1])]
    assert "adoption_drops_headers" not in team.findings()
    team.relay.configure(team.file.read_text().replace("jsonb_build_object('sidekiq', ", "jsonb_strip_nulls("))
    assert team.findings()["adoption_drops_headers"]["what"] == Facts("tenant_id")
    assert team.relay.run("run", "--drain").stderr == Facts("tenant_id")
    assert team.relay.json("adopt", "inventory", "pending_jobs")["warnings"] == [Facts("tenant_id")]


def test_a_whole_sidekiq_job_keeps_its_arguments_queue_options_and_time(team, redis_url, redis_client):
    job = {"class": "Mail", "args": [1], "queue": "critical", "retry": False}
    team.sql("create table jobs (id serial primary key, payload jsonb not null)")
    team.sql(f"insert into jobs (payload) values ('{json.dumps(job)}'), ('{json.dumps(job | {'at': 9e9})}')")
    run_draft(team, redis_url)
    assert [{name: sent[name] for name in job} for sent in jobs(redis_client, "critical")] == [job]
    assert team.sql("select id from jobs") == [(2,)]


def test_payloads_of_which_only_some_are_whole_jobs_are_asked_about(team, redis_url):
    team.sql(JOBS + """insert into jobs (job_class, args) values ('A', '[1]'), ('A', '{"class": "A", "args": []}')""")
    code, document = team.init("--sidekiq", redis_url, *SINK_OPTIONS)
    assert (code, list(document["questions"])) == (2, ["body"])


@pytest.mark.parametrize("column", ["default 100", "; create index on jobs (priority, id)"])
def test_urgent_jobs_get_a_higher_priority_than_ordinary_ones(team, redis_url, redis_client, column):
    team.sql(f"""
        {JOBS} alter table jobs add priority int {column};
        insert into jobs (job_class, args, priority)
        select 'Mail', to_jsonb(p), p from unnest('{{100,100,1}}'::int[]) p;
        create table seen (payload text, priority text);
        create function note() returns trigger language plpgsql as
          'begin insert into public.seen values (new.payload, new.priority); return null; end';
        create trigger note after insert on relay.outbox for each row execute function note()
    """)
    assert Facts("queue ... priority") in run_draft(team, redis_url)["questions"]
    assert team.sql("table seen") == [("1", "high"), ("100", None), ("100", None)]


def test_a_postponed_or_less_urgent_event_is_not_overtaken(team, kafka):
    topic = kafka.new_topic()
    team.sql(f"""{OUTBOX.format(id="serial")};
        insert into outbox (event_type, aggregate_id, payload, priority, next_retry_at)
        select 'Paid', n % 5, to_jsonb(n), 100 - n, case when n < 5 then now() + '1 hour' end
          from generate_series(0, 19) n""")
    code, document = team.init("--kafka", kafka.bootstrap, table="outbox")
    assert (code, list(document["questions"])) == (2, ["sink.topic"])
    assert team.init("--kafka", kafka.bootstrap, f"--set=sink.topic={topic}", table="outbox")[0] == 0
    team.relay("run", "--drain")
    records = sorted(kafka.read(topic), key=lambda record: record.key)
    assert [int(record.value) for record in records] == sorted(range(20), key=lambda number: number % 5)
    team.relay.configure(team.file.read_text() + 'run_at = "next_retry_at"')
    assert team.findings()["adoption_unordered"]["what"] == Facts("next_retry_at")


def test_a_header_that_kafka_would_overwrite_is_reported(team, kafka):
    team.sql(
        "create table outbox (id serial primary key, topic text, payload json, metadata jsonb, sent_at timestamptz)"
    )
    team.sql(f"""insert into outbox values (1, '{kafka.new_topic()}', '1', '{{"message_id": "abc"}}')""")
    code, document = team.init("--kafka", kafka.bootstrap, table="outbox")
    assert (code, document["dropped_headers"]) == (3, [Facts("message_id")])


def test_a_required_worker_column_is_offered_as_the_class(team, redis_url):
    team.sql("create table jobs (id serial primary key, queue text, worker_name text not null, args json)")
    assert team.init("--sidekiq", redis_url, *SINK_OPTIONS, "--accept=done")[1]["questions"].keys() == {"kind"}
    team.init("--sidekiq", redis_url, *SINK_OPTIONS, "--accept=done,kind")
    assert team.settings()["kind"] == "worker_name"


def test_the_capture_trigger_is_named_where_polling_cannot_keep_the_order(team, kafka):
    team.sql(OUTBOX.format(id="uuid"))
    assert Facts("relay.capture()") in team.init("--kafka", kafka.bootstrap, table="outbox")[1]["warnings"]
