"""The draft marks only what it cannot know, with a question, and checks a guess against the table's rows."""

import tomllib

import pytest

from tests.harness.facts import Facts
from tests.integration.adopt.own_table.conftest import SINK, drain
from tests.integration.adopt.own_table.shapes import TEXTBOOK

JOB = "id serial primary key, kind text not null default 'a', payload jsonb not null default '{}'"
STATUS = "status text not null default 'new' check (status in ('new', 'running', 'done', 'dead'))"
DUE = "run_at timestamptz not null default now()"
# The queue and the results of Django-Q2 have these shapes.
CLUSTER = """
create table django_q_ormq (id serial primary key, key varchar(100) not null, payload text not null, lock timestamptz);
create table django_q_task (id varchar(32) primary key, name text not null, func text not null, args text, kwargs text,
  result text, started timestamptz not null, stopped timestamptz not null, success boolean not null,
  attempt_count int not null)
"""
ADD_TO_CLUSTER = "insert into django_q_ormq (key, payload, lock) select 'shop', 'gAWV' || n, now() from "


def drafts(shop, cases):
    """Create a table for each case, from its columns and its further SQL. Returns the plan and the keys of each."""
    for name, (columns, more) in cases.items():
        shop.sql(f"create table {name}_jobs ({JOB}, {columns}); {more.replace('@', f'{name}_jobs')}")
    plans = shop.owner.json("adopt", "plan")["plans"]
    for plan in plans:
        assert [question for question in plan["guesses"].values() if "?" not in question] == []
    return {
        one["name"].removesuffix("_jobs"): (one, tomllib.loads(one["configuration"])["adopt"][one["name"]])
        for one in plans
    }


def outcomes(found, key):
    """The value of a key in each draft, and whether it is marked."""
    return {name: (keys.get(key), key in plan["guesses"]) for name, (plan, keys) in found.items()}


def rows(columns, values, count=40):
    return f"insert into @ ({columns}) select {values} from generate_series(1, {count}) n"


def test_only_what_neither_the_catalog_nor_the_rows_prove_is_marked(shop):
    shop.create(TEXTBOOK)
    plan, _ = shop.plan()
    marked = [line.split()[0] for line in plan["configuration"].splitlines() if "# guess" in line]
    assert (marked, list(plan["guesses"])) == (["failed"], ["failed"])
    shop.sql("insert into jobs (kind, payload, status, attempts) values ('a', '{}', 'failed', 5)")
    assert shop.plan()[0]["guesses"] == {}
    shop.sql("insert into jobs (kind, payload, status, attempts) values ('a', '{}', 'failed', 1)")
    shop.sql("alter table jobs drop constraint jobs_status_check, add locale text")
    assert list(shop.plan()[0]["guesses"]) == ["waiting", "failed", "done", "left_behind"]


@pytest.mark.parametrize("waiting", [0, pytest.param(30, marks=pytest.mark.long)])
def test_a_key_that_names_a_cluster_does_not_undo_the_share(shop, waiting):
    shop.create(f"{CLUSTER}; {ADD_TO_CLUSTER} generate_series(1, {waiting}) n")
    plan, keys = shop.plan()
    assert (plan["table"], keys.get("key"), keys["locked_until"]) == ("public.django_q_ormq", None, "lock")
    assert plan["guesses"]["queue"] == Facts('key = "key"')
    assert keys.get("otherwise") == "raw" or plan["guesses"]["body"] == Facts('otherwise = "raw"')
    shop.name = plan["name"]
    raw = "" if waiting else 'otherwise = "raw"\n'
    shop.owner.configure(SINK + plan["configuration"].replace("library =", f"{raw}shared_rate = 0\nlibrary ="))
    shop.sql(f"{ADD_TO_CLUSTER} generate_series(1, 1000) n")
    shop.start(50)
    drain(shop.mover())
    assert 0.45 < len(shop.messages()) / (1000 + waiting) < 0.55


def test_a_key_is_checked_against_its_values(shop):
    found = drafts(shop, {
        "constant": ("key text", rows("key", "'default'")),
        "few": ("key text, queue text", rows("key", "n % 3")),
        "many": ("key text", rows("key", "n")),
        "groups": ("partition_key text", rows("partition_key", "n % 20")),
        "few_groups": ("partition_key text", rows("partition_key", "n % 2")),
        "rare_groups": ("group_key text", rows("group_key", "case when n < 3 then 'a' end")),
    })  # fmt: skip
    assert outcomes(found, "key") == {
        "constant": (None, False),
        "few": (None, False),
        "many": ("key", True),
        "groups": ("partition_key", False),
        "few_groups": ("partition_key", True),
        "rare_groups": ("group_key", False),
    }
    assert Facts('key = "key"') in found["few"][0]["questions"]
    shop.describe('kind = "kind"\nkey = "key"', "constant_jobs")
    assert shop.owner.json("adopt", "inventory", "jobs")["warnings"] == [Facts("40 ... 40 ... key")]


def test_tables_of_results_history_and_schedules_are_not_offered(shop):
    others = ("background_task_completedtask", "celery_taskmeta", "job_attempts", "finished_jobs", "beat_periodictask")
    shop.sql(CLUSTER + "".join(f"; create table {name} ({JOB})" for name in (*others, "job_backlog")))
    shop.sql(f"create table old_tasks ({JOB}, completed_at timestamptz not null default now())")
    offered = [one["table"] for one in shop.owner.json("adopt", "plan")["plans"]]
    assert offered == ["public.django_q_ormq", "public.job_backlog"]
    assert Facts("results ... stopped") in shop.plan("django_q_task")[0]["questions"]


def test_the_direction_of_a_priority_needs_evidence(shop):
    columns = f"priority int not null default 0, {DUE}, {STATUS}, finished_at timestamptz"

    def finished(delay):
        since = "now() - interval '1 day' + n * interval '1 s'"
        return rows("priority, run_at, status, finished_at", f"n % 3, {since}, 'done', {since} + {delay}")

    found = drafts(shop, {
        "plain": (columns, "create index on @ (priority)"),
        "falling": (columns, "create index on @ (status, priority desc, run_at)"),
        "rising": (columns, "create index on @ (priority, run_at)"),
        "high_ran": (columns, "create index on @ (priority, run_at);" + finished("(3 - n % 3) * interval '1 h'")),
        "low_ran": (columns, finished("(1 + n % 3) * interval '1 h'")),
        "in_turn": (columns, finished("interval '1 h'")),
    })  # fmt: skip
    assert outcomes(found, "order") == {
        "plain": (["run_at", "id"], False),
        "falling": (["-priority", "run_at", "id"], False),
        "rising": (["priority", "run_at", "id"], True),
        "high_ran": (["-priority", "run_at", "id"], False),
        "low_ran": (["priority", "run_at", "id"], False),
        "in_turn": (["run_at", "id"], False),
    }
    assert {name for name, (plan, _) in found.items() if "priority" in plan["guesses"]} == {"plain", "in_turn"}


def test_times_are_checked_and_one_for_retries_is_asked_about(shop):
    found = drafts(shop, {
        "retry": ("next_retry_at timestamptz", ""),
        "attempt": ("next_attempt_at timestamptz not null default now()", ""),
        "epoch": ("scheduled bigint", rows("scheduled", "1700000000000")),
        "no_unit": ("scheduled bigint", ""),
        "duration": ("retry_after int, visibility_timeout int default 30", rows("retry_after", "60")),
        "lease": ("lock timestamptz", rows("lock", "now() + n * interval '1 h'")),
        "taken": ("lock timestamptz", rows("lock", "case when n < 3 then now() end")),
        "zone": ("created_at timestamp, run_at timestamp", rows("created_at", "now() at time zone 'utc'")),
        "no_zone": ("created_at timestamp, run_at timestamp", ""),
    })  # fmt: skip
    assert {name: one for name, one in outcomes(found, "run_at").items() if one[0]} == {
        "retry": ("next_retry_at", True),
        "attempt": ("next_attempt_at", True),
        "epoch": ({"sql": "to_timestamp(scheduled / 1000.0)"}, False),
        "no_unit": ({"sql": "to_timestamp(scheduled)"}, True),
        "zone": ("run_at", False),
        "no_zone": ("run_at", False),
    }
    assert found["retry"][0]["guesses"]["run_at"] == Facts("next_retry_at ... retries ... head_start_by")
    assert {name: one for name, one in outcomes(found, "locked_until").items() if one[0]} == {"lease": ("lock", False)}
    assert (found["taken"][1]["empty"], found["taken"][0]["waiting"]) == (["lock"], 38)
    assert [outcomes(found, "time_zone")[name] for name in ("zone", "no_zone")] == [("UTC", False), ("UTC", True)]


def test_attempts_that_count_down_and_limits_without_a_column(shop):
    count = "attempts int not null default 0"
    found = drafts(shop, {
        "default": ("retry_count int not null default 3", rows("retry_count", "n % 4")),
        "sampled": (f"retry_count int not null, {STATUS}", rows("retry_count", "least(n, 3)")),
        "named": (f"attempts_left int not null, {STATUS}", ""),
        "outage": ("attempts int not null", rows("attempts", "2")),
        "used_up": (f"{count}, max_attempts int not null default 3", rows("attempts", "3")),
        "index": (count, "create index on @ (id) where attempts < 7"),
        "given_up": (f"{count}, {STATUS}", rows("attempts, status", "4, 'dead'")),
        "reaper": (f"{count}, {STATUS}", ""),
    })  # fmt: skip
    assert outcomes(found, "max_attempts") == {
        "default": ({"sql": "retry_count + 1"}, True),
        "sampled": ({"sql": "retry_count + 1"}, True),
        "named": ("attempts_left", False),
        "outage": (None, False),
        "used_up": ("max_attempts", False),
        "index": ({"sql": "7"}, True),
        "given_up": ({"sql": "4"}, True),
        "reaper": (None, False),
    }
    assert {name for name, (_, keys) in found.items() if "attempts" not in keys} == {"default", "sampled", "named"}
    assert [found[name][0]["waiting"] for name in ("default", "sampled", "outage")] == [30, 40, 40]
    assert [outcomes(found, "attempts")[name][1] for name in ("outage", "reaper")] == [True, False]
    sidekiq = '[sinks.ours]\ntype = "sidekiq"\nurl = "${REDIS_URL}"\nretry = 3\n'
    for configured, sink_type, instead in (
        ("", "sidekiq", "Sidekiq ... 25"),
        (sidekiq, "sidekiq", "Sidekiq ... 3"),
        ("", "local", "20"),
    ):
        shop.owner.configure(configured)
        plan, _ = shop.plan("reaper_jobs", "--sink-type", sink_type)
        assert Facts(f"max_attempts ... {instead}") in plan["questions"]


def test_the_owner_of_a_security_definer_function_is_named(shop):
    shop.create(f"create table jobs ({JOB}, {DUE}); create table jobs_log (id int)")
    app, mover = shop.roles["app"], shop.roles["mover"]
    shop.sql(f"""
        create function add() returns void language sql begin atomic insert into jobs default values; end;
        create function enqueue() returns void language plpgsql security definer as 'begin perform add(); end';
        create procedure push() language sql security definer as 'INSERT INTO public."jobs" default values';
        create function note() returns void language sql security definer as 'insert into jobs_log values (1)';
        alter function enqueue owner to {app}; alter procedure push owner to {app}; alter function note owner to {mover}
    """)
    plan, _ = shop.plan()
    warning = Facts(f"public.enqueue, public.push ... {app}")
    assert [one for one in plan["questions"] if "definer" in one] == [warning]
    assert Facts(f"grant ... relay.head_starts ... {app}") in plan["grants"]
    shop.owner.configure(SINK + plan["configuration"])
    assert shop.owner.json("adopt", "inventory", "jobs")["warnings"] == [warning]


def test_a_prefix_that_says_job_does_not_make_a_queue(shop):
    shop.create("""
        create table jobber_servers (id uuid primary key, name text, last_heartbeat timestamp, running int);
        create table jobber_metadata (id text primary key, name text, value text, created_at timestamp);
        create table good_job_processes (id uuid primary key, state jsonb);
        create table queue_settings (name text primary key, data jsonb);
        create table jobber_jobs (id uuid primary key, job_as_json text, state text);
        create table jobs_urgent (id serial primary key, payload jsonb, run_at timestamptz);
        create table queue_items (id serial primary key, body text)
    """)
    found = sorted(one["table"] for one in shop.owner.json("adopt", "plan")["plans"])
    assert found == ["public.jobber_jobs", "public.jobs_urgent", "public.queue_items"]
