"""The draft leaves rows that are no waiting jobs in their table, or it asks about the column that tells them apart."""

import pytest

from tests.harness.facts import Facts
from tests.integration.adopt.own_table.conftest import SINK, drain

JOB = "id serial primary key, kind text not null default 'a', payload jsonb not null default '{}'"
STAYING = {
    "a number as a flag": ("published smallint default 0", "published = 1"),
    "a number that is never null": ("processed int not null default 0", "processed = 1"),
    "a letter as a flag": ("processed char(1) not null default 'N'", "processed = 'Y'"),
    "the noun of a state": ("completion_date timestamptz", "completion_date = now()"),
    "a fetched job": ("fetchedat timestamptz", "fetchedat = now()"),
    "a blocked job": ("blocked boolean", "blocked = true"),
    "a paused job with a state": ("status text default 'new', is_paused boolean", "is_paused = true"),
    "a disabled job": ("is_active boolean not null default true", "is_active = false"),
    "a state's name": ("statename text default 'Enqueued'", "statename = 'Succeeded'"),
    "the state of an address": ("state text default 'CA', job_status text default 'new'", "job_status = 'done'"),
    "a schedule": ("cron text", "cron = '@daily'"),
    "a job that repeats": ("repeat bigint not null default 0", "repeat = 60"),
    "a queue for failed jobs": ("queue_name text not null default 'mail'", "queue_name = 'Failed'"),
}
"""Further columns, and the change that makes a row stay."""


@pytest.mark.parametrize(("columns", "change"), STAYING.values(), ids=STAYING)
@pytest.mark.one_case
def test_only_the_waiting_row_moves_and_only_once(shop, columns, change):
    shop.create(f"create table jobs ({JOB}, {columns}); insert into jobs (id) values (1), (2)")
    shop.sql(f"update jobs set {change} where id = 2")
    shop.owner.configure(SINK + shop.plan()[0]["configuration"])
    shop.start(100)
    drain(shop.mover())
    assert (shop.messages(), shop.plan()[0]["waiting"]) == (["1"], 0)


@pytest.mark.parametrize(
    "column",
    ["delay int", "owner_id int", "depends_on int", "expire int", "active boolean", "run_on date",
     "attempts int default 1"],
)  # fmt: skip
def test_it_asks_about_a_column_that_may_hold_a_job_back_even_if_that_is_in_the_payload(shop, column):
    shop.create(f"create table email_queue (id serial primary key, recipient text, {column})")
    assert Facts(f"{column.split()[0]} ... where ... run_at") in shop.plan("email_queue")[0]["questions"]


def test_it_asks_about_what_no_column_tells(shop):
    shop.create(f"create table jobs ({JOB})")
    plan, _ = shop.plan()
    assert [plan["guesses"]["done"], *plan["questions"][-2:]] == [Facts("where"), Facts("run_at"), Facts("notify")]


@pytest.mark.parametrize(
    ("table", "wanted"),
    [
        # Its workers would take a row again that is only marked as delivered.
        (
            "messages (id serial primary key, queue_name text, body text not null, delivered_at timestamptz)",
            {"done": "delete", "empty": ["delivered_at"]},
        ),
        (
            "outbox (id serial primary key, topic text, payload json, delivered_at timestamptz)",
            {"done": {"delivered_at": "now()"}},
        ),
        (
            "event_publication (id uuid primary key, event_type text, serialized_event text not null, acked boolean)",
            {"body": "serialized_event"},
        ),
        (
            "outbox (id serial primary key, message_type text, body text not null, reply_to text)",
            {"body": "body"},
        ),
        (
            "mail_queue (id serial primary key, recipient text, params jsonb)",
            {"body": {"sql": "jsonb_build_object('recipient', recipient, 'params', params)"}},
        ),
        (
            "webhooks (id serial primary key, payload json, response_status int, attempts int, sent_at timestamptz)",
            {"state": None, "empty": ["sent_at"]},
        ),
        ("envelopes (id serial primary key, destination text, body bytea not null, attempts int)", {"body": "body"}),
    ],
)
def test_it_finds_the_table_and_drafts_these_keys(shop, table, wanted):
    shop.create(f"create table {table}")
    _, keys = shop.plan()
    assert {key: keys.get(key) for key in wanted} == wanted


def test_an_empty_list_stands_for_no_headers(shop):
    shop.create(f"create table jobs ({JOB}, headers text); insert into jobs (headers) values ('[]'), ('{{}}')")
    plan, _ = shop.plan()
    assert (plan["waiting"], plan["skipped"]) == (2, [])
