"""Common mistakes in a first setup. The sink's error and the doctor both name the cause."""

import json
from contextlib import closing

import pytest
from psycopg.conninfo import make_conninfo

from relay.config.load import load
from relay.database.connection import Database
from relay.errors import DatabaseUnavailable
from release.schema_script import schema_script
from sinks.base import SinkUnavailable
from sinks.doctor import Backlog
from tests.harness.facts import Facts
from tests.integration.doctor.system import System
from tests.servers import postgres
from tests.servers.aws_iam import Iam, Rds
from tests.servers.base import LOCALHOST, free_port, wait_until
from tests.servers.certificates import certificate, new_certificates
from tests.servers.kafka import new_cluster, new_name
from tests.servers.redis import DEFAULT_VERSION, run_redis
from tests.servers.sqs_stub import CLIENT
from tests.servers.webhooks import run_receiver


def opening(sink):
    sink.open()
    sink.ask()
    return ""


def examining(sink):
    destinations = (sink.sole_destination,) if sink.sole_destination else ()
    found = sink.examine(Backlog(destinations=destinations), sink.config.send_timeout)
    return " ".join(one.what for one in found if one.kind.level == "problem")


def assert_named(cause, steps=(opening, examining), **settings):
    """On a slow machine, a short timeout can end before the server's refusal arrives. So it grows with each try."""

    def error_of(step, timeout_s):
        sinks = json.dumps({"main": {**settings, "send_timeout": f"{timeout_s}s", "lease": "10m"}})
        loaded = load(None, {"RELAY_DATABASE_URL": "postgresql:///unused", "RELAY_SINKS": sinks})
        with closing(loaded.sinks["main"].new_sink()) as sink:
            try:
                return step(sink)
            except SinkUnavailable as error:
                return error.reason

    for step in steps:
        for timeout_s in (2, 6, 20):
            if cause in (error := error_of(step, timeout_s)):
                break
        assert cause in error


@pytest.fixture
def tls_address(tmp_path):
    """A port with TLS and a certificate that nobody trusts. Clients fail there before they speak their protocol."""
    with run_receiver(certificate(tmp_path)) as receiver:
        yield f"{LOCALHOST}:{receiver.port}"


@pytest.mark.long
def test_a_single_kafka_broker_with_default_settings(system):
    defaults = {
        "transaction.state.log.replication.factor": 3,
        "transaction.state.log.min.isr": 2,
        "offsets.topic.replication.factor": 3,
    }
    with new_cluster(**defaults) as cluster:
        sink = {"type": "kafka", "client": cluster.client, "topic": cluster.new_topic()}
        system.configure(**sink)
        assert system.doctor().problems == set()
        system.configure(**sink, exactly_once=True, consumer_groups=["billing"])
        report = system.doctor()
        report.one("kafka_internal_topic", "transaction.state.log.replication.factor = 3")
        report.one("kafka_internal_topic", "offsets.topic.replication.factor = 3")
        assert_named("transaction.state.log.replication.factor", **sink, exactly_once=True)


@pytest.mark.one_case
@pytest.mark.parametrize("mistake", ["password", "mechanism", "no SASL", "SASL", "TLS", "no TLS", "CA", "port"])
def test_kafka_connection(kafka, tls_address, mistake):
    login = kafka.client_as("relay")
    cause, client = {
        "password": ("Invalid username or password", login | {"sasl.password": "wrong"}),
        "mechanism": ("sasl.mechanism", login | {"sasl.mechanism": "SCRAM-SHA-512"}),
        "no SASL": ("security.protocol", {"bootstrap.servers": login["bootstrap.servers"]}),
        "SASL": ("security.protocol", login | kafka.client),
        "TLS": ("security.protocol", kafka.client | {"security.protocol": "SSL"}),
        "no TLS": ("security.protocol", {"bootstrap.servers": tls_address}),
        "CA": ("ssl.ca.location", {"bootstrap.servers": tls_address, "security.protocol": "SSL"}),
        "port": ("Connection refused", {"bootstrap.servers": f"{LOCALHOST}:{free_port()}"}),
    }[mistake]
    for step in (opening, examining):
        assert_named(cause, [step], type="kafka", topic="orders", client=client | {"client.id": new_name()})


@pytest.mark.parametrize("mistake", ["no TLS", "CA", "missing file"])
def test_a_tls_failure_of_postgresql_names_the_tls_settings(database_url, tmp_path, mistake):
    other_ca = new_certificates(tmp_path).ca_file
    with Rds(Iam(), database_url, tmp_path) as tls_proxy:
        url = database_url if mistake == "no TLS" else tls_proxy.url()
        ca_file = str(tmp_path / "missing.pem") if mistake == "missing file" else other_ca
        database = Database(make_conninfo(url, sslmode="verify-full", sslrootcert=ca_file), origin="RELAY_DATABASE_URL")
        with closing(database), pytest.raises(DatabaseUnavailable) as raised:
            database.connection()
    assert str(raised.value) == Facts("sslmode ... sslrootcert ... RELAY_DATABASE_URL")


def test_redis_connection(tls_address):
    assert_named("rediss://", type="sidekiq", url=f"redis://{tls_address}")
    assert_named("ssl_ca_certs", type="sidekiq", url=f"rediss://{tls_address}")
    with run_redis() as server:
        address = f"{LOCALHOST}:{server.port}"
        assert_named("redis://", [opening], type="sidekiq", url=f"rediss://{address}")
        assert_named("database number", type="sidekiq", url=f"redis://{address}/99")
        assert_named("+cluster", type="redis-stream", url=f"redis+cluster://{address}")


@pytest.mark.long
def test_rabbitmq_connection(rabbitmq):
    plain, secure = rabbitmq.url(), rabbitmq.url().replace(f":{rabbitmq.port}", f":{rabbitmq.tls_port}")
    assert_named("amqp://", type="rabbitmq", url=plain.replace("amqp:", "amqps:"))
    assert_named("amqps://", type="rabbitmq", url=secure)
    assert_named("ca_file", type="rabbitmq", url=secure.replace("amqp:", "amqps:"))


@pytest.mark.long
def test_nats_connection(nats, receiver):
    sink = {"type": "nats", "subject": "orders"}
    assert_named("Authorization", **sink, url=f"nats://{LOCALHOST}:{nats.port}")
    assert_named("the port", **sink, url=f"nats://{LOCALHOST}:{receiver.port}")
    assert_named("TLS", **sink, url=f"tls://{LOCALHOST}:{nats.port}")


def test_a_private_ca_of_a_webhook_or_of_sqs(tls_address, monkeypatch):
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")
    url = f"https://{tls_address}"
    assert_named("ca_file", [examining], type="http", url=url)
    assert_named("client.verify", [examining], type="sqs", queue="orders", client=CLIENT | {"endpoint_url": url})


@pytest.mark.one_case
@pytest.mark.parametrize("version", ["redis:7.0", DEFAULT_VERSION])
@pytest.mark.parametrize(
    ("sink", "command", "key"),
    [
        ({"type": "redis-stream", "stream": "orders"}, "xadd", "orders"),
        ({"type": "sidekiq", "queue": "orders"}, "lpush", "queue:orders"),
        ({"type": "celery", "queue": "orders"}, "lpush", "orders"),
        ({"type": "bullmq", "queue": "orders"}, "lpush", "bull:orders:wait"),
    ],
)
def test_redis_refuses_the_writes(system, version, sink, command, key):
    with run_redis(version) as server, server.client(60) as client:

        def report(*rules):
            client.execute_command("ACL", "SETUSER", "relay", "reset", "on", ">secret", "+@all", *rules)
            return system.doctor()

        system.configure(**sink, kind="Paid", url=server.url.replace("//", "//relay:secret@"))
        assert report("~*", "-type").problems == set()
        report("~*", "-@scripting").one("redis_denied", "eval")
        report("~outbox-relay:*", "~queues", "~*:meta", "~*:paused").one("redis_denied", key)
        if version != DEFAULT_VERSION:
            report("~*", f"-{command}").one("redis_denied", command.upper())
        assert client.dbsize() == 0
        client.set(key, "a cached page")
        report("~*").one("redis_wrong_type", key)


@pytest.mark.one_case
@pytest.mark.timeout(300)
@pytest.mark.parametrize("refused", ["sink", "destination"])
def test_the_doctor_reports_what_the_relays_have_found(outbox, receiver, refused):
    doctor = System(outbox.url, outbox.folder)
    receiver.answer = lambda request: 401
    with run_redis(DEFAULT_VERSION, "--maxmemory", "1") as server, server.client(60) as client:
        cause, sink = {
            "destination": ("401", {"type": "http", "url": receiver.url}),
            "sink": ("OOM", {"type": "redis-stream", "url": server.url}),
        }[refused]
        outbox.configure({"main": sink, "other": {}})
        doctor.environment = outbox.environment
        outbox.insert()
        with outbox.relay():
            wait_until(lambda: doctor.doctor().all("sink_unavailable", cause), timeout=90, interval=1)
            assert not doctor.doctor("--sink", "other").all("sink_unavailable")
            receiver.answer = lambda request: 204
            client.config_set("maxmemory", 0)
            wait_until(lambda: not doctor.doctor().all("sink_unavailable"), timeout=90, interval=1)


def test_group_roles_that_are_created_after_the_schema(tmp_path, capsys):
    with postgres.new_cluster() as cluster, cluster.run():
        system = System(cluster.url(), tmp_path)
        system.sql("create role flyway login")
        system.sql("create database shop owner flyway")
        owner, worker = ({"url": make_conninfo(system.url, user=name, dbname="shop")} for name in ("flyway", "worker"))
        system.sql(schema_script("1.2.3"), url=owner["url"])
        system.sql("create role relay_worker; create role worker login in role relay_worker")
        system.configure(applied=False)
        assert system.run("apply", database=owner)[0] == 0
        assert system.run("status", database=worker)[0] != 0
        assert capsys.readouterr().err == Facts("42501 ... relay migrate")
        system.doctor(**worker).one("schema_unusable", "relay migrate")
        assert system.run("migrate", database=owner)[0] == 0
        assert system.run("status", database=worker)[0] == 0
