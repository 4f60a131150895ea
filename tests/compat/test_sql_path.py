"""A bridge keeps its message ids through an upgrade and a rollback, whichever release has set it up."""

import tomllib

import pytest

from tests.compat.deployment import Deployment
from tests.compat.releases import DOCUMENTED, TOO_OLD, TREE, install
from tests.servers.base import wait_until

TABLE = """
create table events (id {} primary key, topic text not null, payload jsonb not null, created_at timestamptz {},
                     sent_at timestamptz);
insert into events (topic, payload, created_at) select 'paid', to_jsonb(n), now() from generate_series(1, 20) n
"""
INIT = (
    *("init", "--table", "events", "--sink", "out", "--yes", "--where", "sent_at is null"),
    *("--done", "set sent_at = now()", "--send", "kind = topic, body = payload"),
)
tables = pytest.mark.parametrize(
    "table",
    [
        TABLE.format("bigserial", "not null"),
        TABLE.format("bigserial", ""),
        TABLE.format("uuid default gen_random_uuid()", ""),
    ],
    ids=["serial", "nullable time", "UUID"],
)


class Bridge(Deployment):
    def set_up(self, version, redis_url):
        """Run `relay init` without the former file, and return the `message_id` that it writes."""
        file = self.folder / "relay.toml"
        file.write_text(f'[sinks.out]\ntype = "redis-stream"\nurl = "{redis_url}"\nstream = "events"\n')
        self.must(version, *INIT)
        return tomllib.loads(file.read_text())["adopt"]["events"].get("message_id")

    def send_all(self, version, redis_client):
        """Send each row again. Return their message ids, and the number of rows that took the SQL path."""
        redis_client.delete("events")
        self.sql("update events set sent_at = null")
        with self.relay(version) as relay:
            wait_until(lambda: redis_client.xlen("events") == 20, timeout=60)
            in_sql = relay.metric("relay_moved_rows_total", path="sql")
        wait_until(lambda: not self.count("live_relays"), timeout=60)
        return {fields[b"payload"]: fields[b"message_id"] for _, fields in redis_client.xrange("events")}, in_sql


@pytest.fixture
def earlier():
    return install(TOO_OLD)


@tables
def test_a_rollback_derives_the_same_ids(database_url, tmp_path, redis_url, redis_client, table):
    earlier = install(DOCUMENTED)
    bridge = Bridge(earlier, database_url, tmp_path)
    bridge.sql(table)
    message_id = bridge.set_up(TREE, redis_url)
    for command in ("config check", "apply --setup", "adopt inventory events"):
        bridge.must(earlier, *command.split())
    ids, _ = bridge.send_all(earlier, redis_client)
    bridge.must(earlier, "adopt", "forget", "events")
    assert bridge.set_up(TREE, redis_url) == message_id, "only the earlier release has run with the lost file"
    assert bridge.send_all(TREE, redis_client) == (ids, 20)


@tables
@pytest.mark.parametrize("forgets", ["earlier", "tree"])
def test_an_earlier_bridge_keeps_its_ids_and_its_path(
    earlier, database_url, tmp_path, redis_url, redis_client, table, forgets
):
    bridge = Bridge(earlier, database_url, tmp_path)
    bridge.sql(table)
    message_id = bridge.set_up(earlier, redis_url)
    ids, _ = bridge.send_all(earlier, redis_client)
    if forgets == "tree":
        bridge.must(TREE, "migrate")
    bridge.must(TREE if forgets == "tree" else earlier, "adopt", "forget", "events")
    assert bridge.set_up(TREE, redis_url) == message_id
    assert bridge.send_all(TREE, redis_client) == (ids, 0)


def test_a_forced_draft_keeps_the_ids_of_an_earlier_bridge(earlier, database_url, tmp_path, redis_url, redis_client):
    bridge = Bridge(earlier, database_url, tmp_path)
    bridge.sql(TABLE.format("bigserial", "not null"))
    bridge.set_up(earlier, redis_url)
    bridge.send_all(earlier, redis_client)
    (tmp_path / "relay.toml").unlink()
    answers = ("--where", "sent_at is null", "--done", "set sent_at = now()", "--send", "class = topic, args = payload")
    bridge.must(TREE, "init", "--table", "events", "--sidekiq", redis_url, *answers, "--yes", "--force")
    assert "message_id" not in (tmp_path / "relay.toml").read_text()
