"""Jobs tables as people design them, each with its producer and its worker as SQL."""

from typing import NamedTuple


class Shape(NamedTuple):
    table: str
    create: str
    add: str
    """Inserts a due job for each `n` of a FROM clause that follows."""
    others: str
    """Inserts rows that must not move."""
    work: str
    """Runs all jobs that a worker would take now, and returns a row for each."""
    draft: dict
    """Some keys that the plan must draft."""
    by: str = "delay"
    """The `head_start_by` with which the table reaches its share. A table without a due time needs a choice."""


def _claim(table, condition, change, key="id"):
    rows = f"({key}) in (select {key} from {table} where {condition} for update skip locked)"
    return (
        f"update {table} set {change} where {rows} returning 1"
        if change
        else f"delete from {table} where {rows} returning 1"
    )


TEXTBOOK = """
create table jobs (
  id bigint generated always as identity primary key,
  kind text not null,
  payload jsonb not null,
  status text not null default 'pending' check (status in ('pending', 'running', 'done', 'failed')),
  run_at timestamptz not null default now(),
  attempts integer not null default 0,
  max_attempts integer not null default 5,
  leased_until timestamptz,
  last_error text
)
"""

SHAPES = {
    "textbook": Shape(
        "jobs",
        TEXTBOOK,
        "insert into jobs (kind, payload) select 'send_receipt', jsonb_build_object('n', n)",
        """insert into jobs (kind, payload, status, run_at) values ('a', '{}', 'pending', now() + '3 h'),
           ('a', '{}', 'running', now()), ('a', '{}', 'done', now()), ('a', '{}', 'failed', now())""",
        _claim("jobs", "status = 'pending' and run_at <= now()", "status = 'done'"),
        {"waiting": ["pending"], "locked_until": "leased_until", "done": {"status": "done"}},
    ),
    "whole_seconds": Shape(
        "background_tasks",
        """create table background_tasks (id serial primary key, task_name varchar(80) not null, args json not null,
           scheduled_at timestamp(0) not null default (now() at time zone 'utc'), locked_at timestamp(0),
           locked_by text, failed_at timestamp(0))""",
        "insert into background_tasks (task_name, args) select 'a', json_build_array(n)",
        """insert into background_tasks (task_name, args, scheduled_at, locked_at, failed_at) values
           ('a', '[]', now() at time zone 'utc' + '1 h', null, null), ('a', '[]', '2020-01-01', now(), null),
           ('a', '[]', '2020-01-01', null, now())""",
        _claim(
            "background_tasks",
            "locked_at is null and failed_at is null and scheduled_at <= now() at time zone 'utc' + '1 s'",
            "",
        ),
        {"run_at": "scheduled_at", "time_zone": "UTC", "empty": ["locked_at", "locked_by", "failed_at"]},
    ),
    "seconds_since_1970": Shape(
        "jobs",
        """create table jobs (id bigserial primary key, queue varchar(255) not null, payload text not null,
           attempts smallint not null, reserved_at integer, available_at integer not null, created_at integer
           not null)""",
        """insert into jobs (queue, payload, attempts, available_at, created_at) select 'default',
           json_build_object('displayName', 'Mail', 'n', n), 0, floor(extract(epoch from now())), extract(epoch
           from now())""",
        """insert into jobs (queue, payload, attempts, reserved_at, available_at, created_at) values
           ('default', '{"displayName": "Mail"}', 0, null, extract(epoch from now()) + 3600, 0),
           ('default', '{"displayName": "Mail"}', 1, 1700000000, 1700000000, 0)""",
        _claim("jobs", "reserved_at is null and available_at <= extract(epoch from now())", ""),
        {"run_at": {"sql": "to_timestamp(available_at)"}, "kind": {"sql": "payload::json ->> 'displayName'"}},
    ),
    "milliseconds_and_no_failed_state": Shape(
        "task_queue",
        """create table task_queue (id bigserial primary key, type text not null, data jsonb not null, run_at
           bigint not null,
           attempts int not null default 0, max_attempts int not null default 3)""",
        """insert into task_queue (type, data, run_at)
           select 'a', jsonb_build_array(n), floor(extract(epoch from now()) * 1000)""",
        """insert into task_queue (type, data, run_at, attempts) values
           ('a', '[]', extract(epoch from now()) * 1000 + 3600000, 0), ('a', '[]', 1700000000000, 3)""",
        _claim("task_queue", "attempts < max_attempts and run_at <= extract(epoch from now()) * 1000", ""),
        {"run_at": {"sql": "to_timestamp(run_at / 1000.0)"}, "where": "attempts = 0 or attempts < max_attempts"},
    ),
    "outbox": Shape(
        "outbox",
        """create table outbox (id bigserial primary key, event_id uuid not null unique default gen_random_uuid(),
           tenant_id int not null, aggregate_id text not null, event_type text not null, payload jsonb not
           null, headers jsonb,
           created_at timestamptz not null default now(), published_at timestamptz);
           create index on outbox (id) where published_at is null""",
        """insert into outbox (tenant_id, aggregate_id, event_type, payload, headers)
           select 7, 'order ' || n, 'order.paid', jsonb_build_object('n', n), '{"trace": "t"}'""",
        (
            "insert into outbox (tenant_id, aggregate_id, event_type, payload, published_at) values (7, 'x', 'a', "
            "'{}', now())"
        ),
        _claim("outbox", "published_at is null", "published_at = now()"),
        {"message_id": "event_id", "key": "aggregate_id", "empty": ["published_at"], "done": {"published_at": "now()"}},
        "reservation",
    ),
    "no_payload": Shape(
        "mail.email_queue",
        """create schema mail; create table mail.email_queue (id serial primary key, recipient text not null,
           subject text,
           template text not null, is_sent boolean not null default false, last_error text)""",
        "insert into mail.email_queue (recipient, subject, template) select n || '@example.com', 'Hi', 'welcome'",
        "insert into mail.email_queue (recipient, template, is_sent) values ('x', 'y', true)",
        _claim("mail.email_queue", "not is_sent", "is_sent = true"),
        {
            "body": {"sql": "jsonb_build_object('recipient', recipient, 'subject', subject, 'template', template)"},
            "where": "not is_sent",
            "left_behind": ["last_error"],
        },
        "reservation",
    ),
    "key_of_two_columns_and_bytes": Shape(
        "tenant_jobs",
        """create table tenant_jobs (tenant text, number int, job_type text not null, payload bytea not null,
           state smallint not null default 0, primary key (tenant, number))""",
        r"insert into tenant_jobs select 'tenant ' || n % 2, n / 2, 'a', '\xff00'::bytea || int4send(n)",
        r"insert into tenant_jobs values ('x', 1, 'a', '\xff', 1), ('x', 2, 'a', '\xff', 2)",
        _claim("tenant_jobs", "state = 0", "", "tenant, number"),
        {"id": ["tenant", "number"], "otherwise": "raw", "waiting": [0]},
        "reservation",
    ),
    "partitions_and_an_enum": Shape(
        '"Event % Queue"',
        """create type "Stage" as enum ('NEW', 'IN_PROGRESS', 'SENT');
           create table "Event % Queue" ("Id" bigserial, "createdAt" timestamptz not null default now(), "Type"
           text not null,
           "Body" json not null, "Status" "Stage" not null default 'NEW', primary key ("Id", "createdAt"))
           partition by range ("createdAt"); create table rest partition of "Event % Queue" default""",
        """insert into "Event % Queue" ("Type", "Body") select 'a', json_build_array(n)""",
        """insert into "Event % Queue" ("Type", "Body", "Status") values ('a', '[]', 'IN_PROGRESS')""",
        _claim('"Event % Queue"', "\"Status\" = 'NEW'", "\"Status\" = 'SENT'", '"Id"'),
        {"id": ["Id", "createdAt"], "waiting": ["NEW"], "running": ["IN_PROGRESS"], "done": {"Status": "SENT"}},
        "reservation",
    ),
}
