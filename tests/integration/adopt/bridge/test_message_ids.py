"""`relay init` gives a new bridge the SQL path, and a table that has been bridged its former ids and path."""

import json

import pytest

from relay.adopt.libraries.custom_table.message_ids import MARK, RowHash, with_mark, without_mark
from tests.harness.facts import Facts
from tests.harness.sql_path import row_id
from tests.integration.adopt.bridge.conftest import ADD_JOBS, JOBS

EVENTS = "create table jobs (id {id} primary key, topic text not null, payload {payload} not null{more})"
SEND = ("--where", "true", "--done", "delete", "--send", "kind = topic, body = payload")
TIME = ", created_at timestamptz not null default now()"
EVENT_ID = ", event_id uuid unique default gen_random_uuid()"
CONTENTS = ("id", "topic", "payload")
ROW_ID = row_id(["run_at"], "id", "job_class", "args")
UNMARKED_ROW_ID = {"sql": without_mark(ROW_ID["sql"])}


@pytest.fixture
def stream(team, redis_url):
    team.file.write_text(f'[sinks.out]\ntype = "redis-stream"\nurl = "{redis_url}"\n')
    return "--sink", "out"


def message_id_after(team, *arguments):
    assert team.init(*arguments)[0] == 0
    return team.settings().get("message_id")


def replace_message_id(team, value):
    lines = [line for line in team.file.read_text().splitlines() if not line.startswith("message_id")]
    team.file.write_text("\n".join([*lines, f'message_id = {{ sql = "{value["sql"]}" }}' if value else ""]))


@pytest.mark.parametrize(
    ("id_type", "payload", "more", "expected"),
    [
        ("bigserial", "jsonb", TIME, row_id(["created_at"], *CONTENTS)),
        ("bigserial", "json", "", row_id([], *CONTENTS)),
        ("bigserial", "json", ', "CreatedAt" timestamptz default now()', row_id(['"CreatedAt"'], *CONTENTS)),
        ("bigserial", "json", ", seen timestamp, moment timestamptz", row_id(["seen", "moment"], *CONTENTS)),
        ("uuid default gen_random_uuid()", "jsonb", TIME, {"sql": f"id {MARK}"}),
        ("bigserial", "json", ", event_id text unique default gen_random_uuid()", {"sql": f"event_id {MARK}"}),
        ("bigserial", "json", ", event_id text unique default 'order ' || random()", "event_id"),
        ("bigserial", "json", ", event_id text unique default gen_random_uuid() || '-1'", "event_id"),
        ("bigserial", "text", TIME, None),
    ],
    ids=[
        "time",
        "no time",
        "nullable time",
        "other time",
        "UUID",
        "UUID as text",
        "other text",
        "long text",
        "text body",
    ],
)
def test_a_new_bridge_takes_the_sql_path_if_its_rows_can(team, stream, id_type, payload, more, expected):
    team.sql(EVENTS.format(id=id_type, payload=payload, more=more))
    team.sql("insert into jobs (topic, payload) select 'paid', '[1]' from generate_series(1, 5)")
    assert message_id_after(team, *stream, *SEND) == expected
    text = team.file.read_text()
    assert (team.init(*stream, *SEND)[0], team.file.read_text()) == (0, text)
    team.relay("run", "--drain")
    assert team.sql("select count(*) from jobs") == [(0,)]


@pytest.mark.parametrize(
    ("setting", "expected"),
    [("message_id=id", "id"), ("headers=note", None), ('stay_if=["note"]', None)],
    ids=["a number as id", "text headers", "stay_if"],
)
def test_an_answer_can_rule_out_the_sql_path(team, stream, setting, expected):
    team.sql(EVENTS.format(id="bigserial", payload="json", more=f"{TIME}, note text"))
    assert message_id_after(team, *stream, *SEND, "--set", setting) == expected


def test_a_comment_in_the_id_does_not_swallow_the_mark(team, stream):
    team.sql(EVENTS.format(id="bigserial", payload="json", more=EVENT_ID))
    message_id = message_id_after(team, *stream, *SEND, "--set", 'message_id={ sql = "event_id -- ours" }')
    assert message_id["sql"].splitlines() == ["event_id -- ours", MARK]


def test_another_id_column_keeps_the_sql_path(team, stream):
    team.sql(EVENTS.format(id="bigserial", payload="json", more=f"{EVENT_ID}, other uuid default gen_random_uuid()"))
    assert message_id_after(team, *stream, *SEND, "--set", "message_id=event_id") == {"sql": f"event_id {MARK}"}
    assert message_id_after(team, "--set", "message_id=other", "--accept", "left_behind") == {"sql": f"other {MARK}"}


def test_an_option_may_repeat_the_row_hash_of_the_file(team, sidekiq):
    team.sql(JOBS + ADD_JOBS)
    team.init(*sidekiq)
    assert message_id_after(team, "--set", f'message_id={{ sql = "{ROW_ID["sql"]}" }}') == ROW_ID


def test_a_migration_keeps_the_ids_that_python_derives(team, sidekiq):
    team.sql(JOBS + ADD_JOBS)
    assert message_id_after(team, *sidekiq, "--migrate") is None


def test_a_jid_replaces_the_row_hash(team, sidekiq):
    team.sql(f"{JOBS}; alter table jobs add token text default left(md5(random()::text), 24); {ADD_JOBS}")
    team.relay("init", "--table", "jobs", *sidekiq, "--yes", "--accept", "message")
    assert team.settings()["message_id"] == ROW_ID
    with_jid = message_id_after(team, "--send", "jid = token")["sql"]
    assert ("token" in with_jid, "md5" in with_jid, with_jid.count(MARK)) == (True, False, 1)


@pytest.mark.parametrize("message_id", [None, ROW_ID, UNMARKED_ROW_ID], ids=["earlier", "SQL path", "Python path"])
@pytest.mark.parametrize("event", ["another answer", "--force", "lost file", "lost file and --force"])
def test_a_bridged_table_keeps_its_ids_and_its_path(team, sidekiq, message_id, event):
    team.sql(JOBS + ADD_JOBS)
    team.init(*sidekiq)
    replace_message_id(team, message_id)
    if event.startswith("lost"):
        team.relay("run", "--drain")
        team.file.unlink()
    if event == "lost file":
        team.relay("adopt", "forget", "jobs")
    options = ["--force"] if "--force" in event else []
    assert message_id_after(team, *sidekiq, "--send", "queue = 'mail'", *options) == message_id


@pytest.mark.parametrize(
    ("more", "change"),
    [
        (', "CreatedAt" timestamptz default now()', 'alter "CreatedAt" set not null'),
        (", created_at timestamptz not null default now()", "alter created_at drop not null"),
        (f"{TIME}, event_id text default random()", "add unique (event_id)"),
    ],
    ids=["required time", "nullable time", "unique column"],
)
def test_a_change_of_constraints_does_not_change_the_ids_of_a_later_draft(team, stream, more, change):
    team.sql(EVENTS.format(id="bigserial", payload="json", more=more))
    text = team.file.read_text()
    message_id = message_id_after(team, *stream, *SEND)
    headers = team.settings().get("headers")
    assert "md5" in message_id["sql"]
    team.relay("run", "--drain")
    team.sql(f"alter table jobs {change}")
    team.file.write_text(text)
    team.relay("adopt", "forget", "jobs")
    assert (message_id_after(team, *stream, *SEND), team.settings().get("headers")) == (message_id, headers)


def test_a_row_that_is_sent_again_keeps_its_id_although_done_counts(team, stream, redis_client):
    more = f"{TIME}, sent_at timestamptz, version integer not null default 0"
    team.sql(EVENTS.format(id="bigserial", payload="json", more=more))
    team.sql("insert into jobs (topic, payload) values ('paid', '1')")
    done = ("--done", "set sent_at = now(), version = version + 1")
    assert MARK in message_id_after(team, *stream, "--where", "sent_at is null", *done, *SEND[-2:])["sql"]
    for _ in range(2):
        team.relay("run", "--drain")
        team.sql("update jobs set sent_at = null")
    (key,) = redis_client.scan_iter(_type="stream")
    first, second = (fields[b"message_id"] for _, fields in redis_client.xrange(key))
    assert first == second


@pytest.mark.parametrize(
    ("answer", "contents"),
    [
        ("body = json_build_array(payload, note)", ("id", "topic", "(json_build_array(payload, note))")),
        ("body = to_jsonb(t) - 'note'", ("id", "topic", "(to_jsonb(t) - 'note')")),
        ("kind = 'it''s, 5%'", ("id", "'it''s, 5%'", "payload")),
    ],
)
def test_the_hash_follows_a_new_answer_and_keeps_its_timestamps(team, stream, answer, contents):
    team.sql(EVENTS.format(id="bigserial", payload="json", more=f"{TIME}, note text"))
    team.init(*stream, *SEND)
    team.sql("alter table jobs add seen_at timestamptz; insert into jobs (topic, payload) values ('paid', '1')")
    assert message_id_after(team, *stream, "--send", answer) == row_id(["created_at"], *contents)
    team.relay("run", "--drain")
    assert team.sql("select count(*) from jobs") == [(0,)]


def test_the_hash_covers_each_column_of_the_id(team, stream):
    team.sql("create table jobs (shop integer, number serial, topic text, payload json, primary key (shop, number))")
    assert message_id_after(team, *stream, *SEND) == row_id([], "shop", "number", "topic", "payload")


@pytest.mark.parametrize(
    ("stored", "expected"),
    [
        (row_id(["created_at", "dropped_at"], *CONTENTS), row_id(["created_at"], *CONTENTS)),
        (row_id(["former_name"], *CONTENTS), row_id(["created_at"], *CONTENTS)),
        (row_id(["created_at"], "id", "topic", "(to_json(dropped))"), row_id(["created_at"], *CONTENTS)),
        (row_id(["created_at"], "note", *CONTENTS), row_id(["created_at"], "note", *CONTENTS)),
    ],
    ids=["dropped timestamp", "renamed timestamp", "former body", "added column"],
)
def test_init_repairs_a_hash_only_if_it_is_out_of_date(team, stream, stored, expected):
    team.sql(EVENTS.format(id="bigserial", payload="json", more=f"{TIME}, note text"))
    team.init(*stream, *SEND)
    replace_message_id(team, stored)
    assert message_id_after(team) == expected


def test_the_hash_never_gets_the_value_of_a_variable(team, stream, monkeypatch):
    monkeypatch.setenv("TOKEN", "secret")
    team.sql(EVENTS.format(id="bigserial", payload="json", more=TIME))
    team.init(*stream, *SEND)
    body = """body = { sql = "json_build_array(payload, '${TOKEN}')" }"""
    text = team.file.read_text().replace('body = "payload"', body)
    team.file.write_text(text)
    assert team.relay.run("init", "--table", "jobs", "--yes").stderr == Facts("message_id ... body ... variable")
    assert team.file.read_text() == text


@pytest.mark.parametrize("setting", ["id=nope", 'id={ sql = "nope + 1" }', 'kind={ sql = "nope -- a comment" }'])
def test_the_hash_does_not_obscure_a_wrong_answer(team, stream, setting):
    team.sql(EVENTS.format(id="bigserial", payload="json", more=TIME))
    team.init(*stream, *SEND)
    done = team.relay.run("init", "--table", "jobs", "--yes", "--set", setting)
    output = done.stdout + done.stderr
    assert ("nope" in output, "column null" in output, "message_id:" in output) == (True, False, False)


def test_a_timestamp_that_only_the_hash_reads_counts_as_not_sent(team, stream):
    team.sql(EVENTS.format(id="bigserial", payload="json", more=TIME))
    team.init(*stream, *SEND)
    team.sql("alter table jobs add seen_at timestamptz")
    replace_message_id(team, row_id(["created_at", "seen_at"], *CONTENTS))
    inventory = team.relay.run("adopt", "inventory", "jobs")
    assert inventory.stdout + inventory.stderr == Facts("seen_at ... not sent")


@pytest.mark.parametrize("exists", [False, True], ids=["new bridge", "existing bridge"])
def test_an_empty_value_removes_the_row_hash(team, sidekiq, exists):
    team.sql(JOBS + ADD_JOBS)
    if exists:
        assert message_id_after(team, *sidekiq) == ROW_ID
    assert message_id_after(team, *sidekiq, "--set", "message_id=") is None


def test_a_bridge_that_could_record_nothing_keeps_the_ids_that_python_derives(team, stream):
    team.sql(EVENTS.format(id="bigserial", payload="json", more=TIME))
    text = team.file.read_text()
    team.init(*stream, *SEND, "--set", "message_id=")
    team.file.write_text(text)
    team.sql("delete from relay.message_id_styles; delete from relay.source_tables")
    assert message_id_after(team, *stream, *SEND) is None
    team.sql(EVENTS.replace("jobs", "others").format(id="bigserial", payload="json", more=TIME))
    team.init(*stream, *SEND, table="others")
    assert team.settings("others")["message_id"] == row_id(["created_at"], *CONTENTS)


@pytest.mark.parametrize("column", ["created_at", '"CreatedAt"'])
def test_a_forced_draft_keeps_a_row_hash_that_names_a_column(team, sidekiq, column):
    team.sql(EVENTS.format(id="bigserial", payload="json", more=f", {column} timestamptz default now()"))
    answers = (*sidekiq, "--where", "true", "--done", "delete", "--send", "class = topic, args = payload")
    message_id = message_id_after(team, *answers)
    assert column in message_id["sql"]
    assert message_id_after(team, *answers, "--force") == message_id


def test_a_bridge_that_becomes_a_migration_keeps_the_row_hash(team, sidekiq):
    team.sql(JOBS + ADD_JOBS)
    team.init(*sidekiq)
    assert message_id_after(team, *sidekiq, "--migrate", "--force") == ROW_ID


def test_a_table_does_not_inherit_the_ids_of_its_namesake_in_another_schema(team, sidekiq, config):
    team.sql(f"create schema shop; set search_path = shop; {JOBS}; {ADD_JOBS}; reset search_path")
    team.file.write_text(config)
    assert team.init(*sidekiq, "--force", table="shop.jobs")[0] == 0
    assert ROW_ID["sql"] in team.file.read_text()


@pytest.mark.parametrize("is_forgotten", [False, True])
def test_a_table_that_was_read_without_a_record_of_its_ids_gets_no_row_hash(team, sidekiq, config, is_forgotten):
    """A bridge from before schema 50 has no such record."""
    team.sql(JOBS + ADD_JOBS)
    team.file.write_text(config)
    team.relay("apply", "--setup")
    team.relay("run", "--drain")
    team.sql("delete from relay.message_id_styles")
    team.file.unlink()
    if is_forgotten:
        team.relay("adopt", "forget", "jobs")
    assert message_id_after(team, *sidekiq, *([] if is_forgotten else ["--force"])) is None


def test_init_records_the_ids_before_any_row_moves(team, sidekiq):
    team.sql(JOBS + ADD_JOBS)
    team.init(*sidekiq)
    assert team.sql("table relay.message_id_styles") == [("public.jobs", True, True)]


def test_a_container_that_loses_its_volume_keeps_the_row_hash(team, container):
    assert container("run --drain", SETUP="true").returncode == 0
    text = (container.volume / "relay.toml").read_text()
    for file in container.volume.iterdir():
        file.unlink()
    team.relay("adopt", "forget", "jobs")
    assert container("run --drain", SETUP="true").returncode == 0
    assert ((container.volume / "relay.toml").read_text(), ROW_ID["sql"] in text) == (text, True)


def test_the_setup_of_a_container_records_the_ids_before_any_row_moves(team, container):
    assert container("init --yes").returncode == 0
    assert team.sql("table relay.message_id_styles") == [("public.jobs", True, True)]


def test_the_mark_does_not_hide_a_column_from_the_checks(team, stream):
    team.sql(EVENTS.format(id="bigserial", payload="json", more=", event_id uuid default gen_random_uuid()"))
    team.init(*stream, *SEND, "--set", "message_id=event_id")
    assert team.settings()["message_id"] == {"sql": f"event_id {MARK}"}
    team.sql("insert into jobs (topic, payload, event_id) select 'a', '1', md5('')::uuid from generate_series(1, 2)")
    assert "message_id" in team.relay.run("adopt", "inventory", "jobs").stderr


def test_an_id_that_only_falls_back_on_the_row_hash_is_checked_for_duplicates(team, stream):
    team.sql(EVENTS.format(id="bigserial", payload="json", more=TIME))
    team.init(*stream, *SEND)
    team.sql("alter table jobs add event_id uuid")
    replace_message_id(team, {"sql": with_mark(f"coalesce(event_id::text, {RowHash([], CONTENTS).sql})")})
    team.sql("insert into jobs (topic, payload, event_id) select 'a', '1', md5('')::uuid from generate_series(1, 2)")
    assert team.relay.run("adopt", "inventory", "jobs").stderr == Facts("message_id ... twice")


def test_the_mark_does_not_hide_that_consumers_get_the_id_column(team, stream):
    team.sql(EVENTS.format(id="bigserial", payload="json", more=f"{EVENT_ID}, note text"))
    document = team.init(*stream, *SEND, "--set", "headers=")[1]
    assert (team.settings()["message_id"], document["unsent_columns"]) == ({"sql": f"event_id {MARK}"}, ["note"])


@pytest.mark.parametrize("message_id", ["id", "t.id::text"])
def test_the_mark_does_not_hide_serial_ids_from_the_doctor(team, stream, message_id):
    team.sql(EVENTS.format(id="bigserial", payload="json", more=""))
    team.init(*stream, *SEND)
    replace_message_id(team, {"sql": with_mark(message_id)})
    assert "adoption_serial_ids" in team.findings()


def test_a_missing_column_of_the_row_hash_is_named(team, stream):
    team.sql(EVENTS.format(id="bigserial", payload="json", more=TIME))
    team.init(*stream, *SEND)
    replace_message_id(team, row_id(["written_at"], *CONTENTS))
    assert "written_at" in team.relay.run("adopt", "inventory", "jobs").stderr


@pytest.mark.parametrize(("id_type", "more"), [("uuid", ""), ("bigint", ""), ("bigint", EVENT_ID)])
def test_the_plan_offers_a_capture_trigger_with_the_tables_own_id(team, stream, id_type, more):
    team.sql(EVENTS.format(id=id_type, payload="json", more=f"{TIME}, aggregate_id text{more}"))
    assert MARK in message_id_after(team, *stream, *SEND, "--set", "key=aggregate_id")["sql"]
    (plan,) = json.loads(team.relay("adopt", "plan", "jobs", "--json"))["plans"]
    id_arguments = [argument for argument in plan["capture"]["arguments"] if argument.startswith("id=")]
    assert (plan["capture"]["obstacles"], id_arguments) == ([], ["id=event_id"] if more else [])
