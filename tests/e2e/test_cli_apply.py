"""`relay apply` where a deployment runs it: a job that knows the database and no broker."""

from __future__ import annotations

import subprocess
import sys

from psycopg.conninfo import make_conninfo

from tests.harness.command import Command
from tests.servers.postgres import new_cluster

CONFIGURATION = """
[sinks.mail]
type = "sidekiq"
url = "redis://:${REDIS_PASSWORD}@redis:6379/0"
schedule = "sidekiq"

[sinks.orders]
type = "kafka"
order = "key"
client = { "bootstrap.servers" = "kafka:9093", "sasl.password" = "${file:/run/secrets/kafka}" }

[sinks.audit]
type = "redis-stream"

[[routes]]
kind = "*"
sink = "mail"
"""


def test_no_command_but_those_that_talk_to_brokers_needs_their_secrets(relay: Command) -> None:
    """Neither a variable, nor a file, nor a key that only the relays' environment has (RELAY_SINKS__AUDIT__URL)."""
    assert '+ sink mail: order "none", max_attempts 20, schedule "broker"' in relay("apply", "--dry-run")
    assert '+ sink orders: order "key", shards 64' in relay("apply")
    assert relay("apply") == "no difference\n"
    relay("pause", "mail", "--reason", "deploy")
    relay("resume", "mail")
    relay("publish", "x")
    relay("enqueue", "x")
    assert relay.json("status")["sinks"]["mail"]["due"] == 2
    assert relay("migrate", "--check").startswith('schema "relay" is up to date')
    assert relay("dead", "list") == "no dead messages\n"
    assert relay.json("dead", "requeue", "--all")["requeued"] == 0
    assert relay("keys", "blocked", "--sink", "orders").startswith("no blocked keys")
    assert relay("keys", "release", "--all") == "released 0 keys\n"
    assert relay.json("reshard", "orders", "8", "--yes")["shards"] == 8
    relay("grants", "--sql")
    # Those that do talk to brokers say what is missing.
    checked = relay.run("config", "check")
    assert checked.returncode == 2
    assert [line.split(": ")[1] for line in checked.stderr.splitlines()] == [
        *("sinks.mail.url", 'sinks.orders.client."sasl.password"', "sinks.audit.url"),
    ]


def test_what_is_there_is_checked(relay: Command) -> None:
    relay.configure(CONFIGURATION + "\n[sinks.late]\ntype = 'kafka'\ntopic = 'a b'\nworkers = 0\ncolour = 'red'\n")
    refused = relay.run("apply")
    assert refused.returncode == 2
    assert [line.split(": ")[1] for line in refused.stderr.splitlines()] == [
        *("sinks.late.workers", "sinks.late.colour", "sinks.late.topic"),
    ]


def test_a_missing_password_is_not_taken_for_a_stopped_server():
    with new_cluster() as server:
        rules = "host all postgres all trust\nhost all all all scram-sha-256\n"
        (server.data / "pg_hba.conf").write_text(rules)
        with server.run():
            url = make_conninfo(server.url(), user="shop", password="", passfile=str(server.data / "none"))
            argv = [sys.executable, "-m", "relay", "migrate"]
            done = subprocess.run(argv, env={"RELAY_DATABASE_URL": url}, capture_output=True, text=True, check=False)
    assert (done.returncode, "PGPASSWORD" in done.stderr) == (1, True), done.stderr
