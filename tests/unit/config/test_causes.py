"""Settings that were pasted from elsewhere work, or their error names the cause. It never shows a parameter's value."""

import psycopg
import pytest

from relay.database.failures import not_connected
from tests.harness.facts import Facts
from tests.unit.configured import DATABASE, MEMORY, problems, settings

FACTORY = "sslfactory=org.postgresql.ssl"
KAFKA = DATABASE + '[sinks.a]\ntype = "kafka"\n'


def sink(type_name):
    subject = 'subject = "s"\n' if type_name == "nats" else ""
    return f'{DATABASE}[sinks.a]\ntype = "{type_name}"\nurl = "${{URL}}"\n{subject}'


@pytest.mark.parametrize(
    ("url", "query"),
    [
        ("postgresql://db/app?serverVersion=16&charset=utf8", ""),
        ("postgres+pgx://db/app?pool_max_conn_lifetime=1h&sslmode=require", "?sslmode=require"),
        (f"jdbc:postgresql://db/app?ssl=true&{FACTORY}.NonValidatingFactory", "?sslmode=require"),
        (f"jdbc:postgresql://db/app?sslmode=verify-ca&{FACTORY}.NonValidatingFactory", "?sslmode=verify-ca"),
        (f"jdbc:postgresql://db/app?ssl=true&{FACTORY}.LibPQFactory&loginTimeout=5", "?sslmode=verify-full"),
    ],
)
def test_a_framework_s_database_url_works(tmp_path, url, query):
    assert settings(tmp_path, "", {"RELAY_DATABASE_URL": url}).database.url == f"postgresql://db/app{query}"


@pytest.mark.parametrize(
    ("query", "names"),
    [
        ("colour=hunter2&sslmode=require&shape=hunter2", '"colour", "shape";'),
        ("user=me&password=hunter2&sslfactory=hunter2.Factory", '"sslfactory";'),
        ("application_name=hunter2%zz", '"application_name";'),
        ("sslmode=require?password=hunter2", '"sslmode";'),
    ],
)
def test_a_refused_parameter_of_the_database_is_named_however_long_the_url_is(tmp_path, query, names):
    (problem,) = problems(tmp_path, "", {"RELAY_DATABASE_URL": f"postgresql://{'db.' * 40}internal/app?{query}"})
    assert f": {names}" in problem
    assert "hunter" not in problem


@pytest.mark.parametrize(
    "name", ["sslmode", "target_session_attrs", "connect_timeout", "ssl_min_protocol_version", "port"]
)
def test_a_value_that_is_refused_only_on_connecting_is_not_shown(tmp_path, name):
    with pytest.raises(psycopg.Error) as raised:
        psycopg.connect(host=str(tmp_path), **{name: "hunter2"})
    text = str(not_connected(raised.value, "relay_worker", "RELAY_DATABASE_URL"))
    assert text == Facts(f'"{name}" ... RELAY_DATABASE_URL')
    assert "hunter" not in text


@pytest.mark.parametrize(
    ("type_name", "url", "cause"),
    [
        ("sidekiq", "redis://127.0.0.1?db=1&colour=hunter2", '"colour"'),
        ("sidekiq", "redis://127.0.0.1?socket_timeout=hunter2", '"socket_timeout"'),
        ("sidekiq", "rediss://127.0.0.1?ssl_cert_reqs=hunter2", '"ssl_cert_reqs"'),
        ("sidekiq", "rediss://127.0.0.1?ssl_ca_certs=/hunter2", '"ssl_ca_certs" ... file'),
        ("redis-stream", "rediss+sentinel://127.0.0.1/main?ssl_cert_reqs=hunter2", '"ssl_cert_reqs"'),
        ("redis-stream", "redis+cluster://127.0.0.1?colour=hunter2", '"colour"'),
        ("rabbitmq", "amqp://me:hunter2@127.0.0.1/?heartbeat=hunter2", "?heartbeat=***"),
        ("nats", "nats://127.0.0.1?tls=hunter2&hunter", "?tls=***&***"),
    ],
)
def test_a_refused_parameter_of_a_broker_is_named(tmp_path, type_name, url, cause):
    (problem,) = problems(tmp_path, sink(type_name), {"URL": url})
    assert problem == Facts(f"sinks.a.url: ... {cause}")
    assert "hunter" not in problem


@pytest.mark.parametrize("scheme", ["postgresql", "redis", "amqp"])
@pytest.mark.parametrize("password", ["12?hunter=x", "1/2?hunter=x", "12?a&hunter=x", "12?hunter=x&more=y"])
def test_the_rest_of_a_password_is_not_taken_for_a_parameter(tmp_path, scheme, password):
    text = {"postgresql": 'database.url = "${URL}"', "redis": sink("sidekiq"), "amqp": sink("rabbitmq")}[scheme]
    assert "hunter" not in str(problems(tmp_path, text, {"URL": f"{scheme}://me:{password}@127.0.0.1?colour=red"}))


@pytest.mark.parametrize("quote", ['"', "'"])
@pytest.mark.parametrize(("type_name", "scheme"), [("sidekiq", "redis"), ("rabbitmq", "amqp"), ("http", "http")])
def test_quotes_around_a_url_in_a_variable_are_dropped(tmp_path, quote, type_name, scheme):
    url = f"{scheme}://127.0.0.1/1"
    quoted, plain = (settings(tmp_path, sink(type_name), {"URL": one}) for one in (f"{quote}{url}{quote}", url))
    assert quoted.sinks["a"].options == plain.sinks["a"].options


def test_quotes_around_a_password_stay(tmp_path):
    loaded = settings(tmp_path, 'database.url = "postgresql://me:${PASSWORD}@db/app"', {"PASSWORD": "'a'"})
    assert loaded.database.url == "postgresql://me:%27a%27@db/app"


def test_kafka_s_options_need_no_quotes_around_their_names(tmp_path):
    text = KAFKA + '[sinks.a.client]\nbootstrap.servers = "127.0.0.1:1"\nmax.in.flight = 1\n"client.id" = "shop"'
    loaded = settings(tmp_path, text, {"RELAY_SINKS__A__CLIENT__MAX_IN_FLIGHT": "2"})
    assert loaded.sinks["a"].client == {"bootstrap.servers": "127.0.0.1:1", "max.in.flight": 2, "client.id": "shop"}


@pytest.mark.parametrize(
    ("client", "cause"),
    [
        ('bootstrap_servers = "127.0.0.1:1"', '"bootstrap.servers" ... "bootstrap_servers"'),
        ('bootstrap.servers = "127.0.0.1:1", sasl.pasword = "hunter2"', 'client."sasl.pasword": ... got "***"'),
    ],
)
def test_a_misspelled_option_of_kafka_is_named(tmp_path, client, cause):
    assert problems(tmp_path, f"{KAFKA}client = {{ {client} }}") == [Facts(cause)]


@pytest.mark.parametrize(
    ("line", "cause"),
    [
        ('rate = "1e30/s"', "exponent"),
        ("rate = 1e30", "2,147,483,647/s"),
        ('rate = "0/s"', "above zero"),
        ('window.memory = "170%"', "100%"),
    ],
)
def test_a_number_is_told_the_limit_that_it_breaks(tmp_path, line, cause):
    assert problems(tmp_path, MEMORY + line) == [Facts(cause)]
