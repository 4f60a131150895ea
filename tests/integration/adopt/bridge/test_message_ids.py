"""`relay init` gives a new bridge the SQL path, and a table that has been bridged its former ids and path."""

import pytest

from relay.adopt.libraries.custom_table.message_ids import MARK, SERVER_START, row_hash, with_mark
from tests.harness.sql_path import ROW_ID
from tests.integration.adopt.bridge.conftest import ADD_JOBS, JOBS

EVENTS = "create table jobs (id {id} primary key, topic text not null, payload {payload} not null{more})"
SEND = ("--where", "true", "--done", "delete", "--send", "kind = topic, body = payload")
TIME = ", created_at timestamptz not null default now()"
UNMARKED_ROW_ID = {"sql": row_hash()}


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
        ("bigserial", "jsonb", TIME, ROW_ID),
        ("bigserial", "json", "", {"sql": with_mark(row_hash(SERVER_START))}),
        (
            "bigserial",
            "json",
            ', "CreatedAt" timestamptz default now()',
            {"sql": with_mark(row_hash(f'coalesce("CreatedAt", {SERVER_START})'))},
        ),
        ("uuid default gen_random_uuid()", "jsonb", TIME, {"sql": f"id {MARK}"}),
        ("bigserial", "json", ", event_id text unique default gen_random_uuid()", {"sql": f"event_id {MARK}"}),
        ("bigserial", "json", ", event_id text unique default 'order ' || random()", "event_id"),
        ("bigserial", "text", TIME, None),
    ],
    ids=["time", "no time", "nullable time", "UUID", "UUID as text", "other text", "text body"],
)
def test_a_new_bridge_takes_the_sql_path_if_its_rows_can(team, stream, id_type, payload, more, expected):
    team.sql(EVENTS.format(id=id_type, payload=payload, more=more))
    team.sql("insert into jobs (topic, payload) select 'paid', '[1]' from generate_series(1, 5)")
    assert message_id_after(team, *stream, *SEND) == expected
    text = team.file.read_text()
    assert (team.init(*stream, *SEND)[0], team.file.read_text()) == (0, text)
    team.relay("run", "--drain")
    assert team.sql("select count(*) from jobs") == [(0,)]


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


def test_a_container_that_loses_its_volume_keeps_the_row_hash(team, container):
    assert container("run --drain", SETUP="true").returncode == 0
    text = (container.volume / "relay.toml").read_text()
    for file in container.volume.iterdir():
        file.unlink()
    team.relay("adopt", "forget", "jobs")
    assert container("run --drain", SETUP="true").returncode == 0
    assert ((container.volume / "relay.toml").read_text(), ROW_ID["sql"] in text) == (text, True)


def test_the_setup_of_a_container_records_the_ids_before_any_row_moves(team, container):
    assert container("apply", SETUP="true").returncode == 0
    assert team.sql("table relay.message_id_styles") == [("public.jobs", True, True)]


def test_the_mark_does_not_hide_a_column_from_the_checks(team, stream):
    team.sql(EVENTS.format(id="bigserial", payload="json", more=", event_id uuid default gen_random_uuid()"))
    team.init(*stream, *SEND, "--set", "message_id=event_id")
    assert team.settings()["message_id"] == {"sql": f"event_id {MARK}"}
    team.sql("insert into jobs (topic, payload, event_id) select 'a', '1', md5('')::uuid from generate_series(1, 2)")
    assert "message_id" in team.relay.run("adopt", "inventory", "jobs").stderr
