"""Configuration from the environment: over the file, beside it and without it."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from relay.config.interpolation import parse_value
from relay.config.load import load
from tests.harness.facts import Facts
from tests.unit.configured import DATABASE, MEMORY, plug_in, problems, settings

TWO = DATABASE + '[sinks.my-orders]\ntype = "memory"\nclient = { "a.b" = 1 }\n[sinks.my-orders__eu]\ntype = "memory"\n'
URL = {"RELAY_DATABASE_URL": "postgresql://db/app"}


@pytest.mark.parametrize("name", ["RELAY_DATABASE_TIMEOUT", "RELAY_DATABASE__TIMEOUT"])
def test_sections_take_one_underscore_or_two(tmp_path: Path, name: str) -> None:
    assert settings(tmp_path, MEMORY, {name: "5s"}).database.timeout == 5.0


def test_the_environment_wins_over_the_file(tmp_path: Path) -> None:
    env = {
        **URL,
        "RELAY_DATABASE_LISTEN_URL": "postgresql://direct/app",
        "RELAY_DATABASE_NOTIFY": "false",
        "RELAY_LOG__LEVEL": "warning",
        "RELAY_SINKS__ORDERS__WORKERS": "4",
        "RELAY_SINKS__ORDERS__KEEP": "false",
        "RELAY_SINKS__ORDERS__BACKOFF__BASE": "2s",
        "RELAY_SINKS__ORDERS__CLIENT__SOCKET_TIMEOUT": "1.5",
    }
    result = settings(tmp_path, MEMORY + "workers = 2\nbackoff.max = 60\n", env)
    assert result.database.url == "postgresql://db/app"
    assert result.database.listen_url == "postgresql://direct/app"
    assert (result.database.notify, result.log.level) == (False, "warning")
    sink = result.sinks["orders"]
    assert (sink.workers, sink.backoff.base, sink.backoff.max) == (4, 2.0, 60.0)
    assert sink.options.model_dump() == {"keep": False}
    assert sink.client == {"socket_timeout": 1.5}


def test_names_meet_what_the_file_has(tmp_path: Path) -> None:
    env = {
        "RELAY_SINKS__MY_ORDERS__WORKERS": "2",
        "RELAY_SINKS__MY_ORDERS__CLIENT__A_B": "3",
        "RELAY_SINKS__MY_ORDERS__EU__WORKERS": "4",
    }
    sinks = settings(tmp_path, TWO, env).sinks
    assert (sinks["my-orders"].workers, sinks["my-orders__eu"].workers) == (2, 4)
    assert sinks["my-orders"].client == {"a.b": 3}


def test_lists_and_tables_are_toml_or_json(tmp_path: Path) -> None:
    toml = {
        "RELAY_ROUTES": '[{ kind = "a", sink = "orders" }]',
        "RELAY_SINKS__ORDERS__CLIENT": '{ "bootstrap.servers" = "k" }',
    }
    json = {
        "RELAY_ROUTES": '[{"kind": "a", "sink": "orders"}]',
        "RELAY_SINKS__ORDERS__CLIENT": '{"bootstrap.servers": "k"}',
    }
    for env in (toml, json):
        result = settings(tmp_path, MEMORY + '[[routes]]\nkind = "b"\nsink = "orders"', env)
        assert [route.kind for route in result.routes] == ["a"]
        assert result.sinks["orders"].client == {"bootstrap.servers": "k"}


def test_a_whole_table_is_taken_before_the_keys_in_it(tmp_path: Path) -> None:
    env = {
        "RELAY_SINKS__ORDERS__BACKOFF__MAX": "3s",
        "RELAY_SINKS__ORDERS__BACKOFF": '{ base = "2s" }',
        "RELAY_SINKS__ORDERS__WORKERS": "2",
        "RELAY_SINKS__ORDERS": '{ type = "memory", workers = 9 }',
    }
    sink = settings(tmp_path, MEMORY + "max_attempts = 3", env).sinks["orders"]
    assert (sink.backoff.base, sink.backoff.max, sink.workers, sink.max_attempts) == (2.0, 3.0, 2, 20)


def test_a_routes_key_by_its_place(tmp_path: Path) -> None:
    text = MEMORY + '[[routes]]\nkind = "b"\nsink = "orders"'
    result = settings(tmp_path, text, {"RELAY_ROUTES__0__SHARE": "[0, 5]"})
    assert result.routes[0].share == (0, 5)


def test_the_environment_alone_is_enough(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    env = {
        **URL,
        "RELAY_SINKS__ORDERS__TYPE": "memory",
        "RELAY_SINKS__ORDERS__ORDER": "key",
        "RELAY_ROUTES": '[{ kind = "*", sink = "orders" }]',
    }
    result = load(None, env)
    assert (result.sinks["orders"].shards, result.routes[0].sink) == (64, "orders")


@pytest.mark.parametrize("text", ["2024", "1_000", "true", "inf", "2024-01-01", "0x10", "{kind}", "{header.q:d}", "[a"])
def test_a_string_stays_as_it_was_typed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, text: str) -> None:
    source = "from sinks.memory import MemorySink\nfrom sinks.base import SinkOptions\n"
    source += "class Options(SinkOptions):\n    queue: str\nclass Plugged(MemorySink):\n    Options = Options\n"
    plug_in(tmp_path, monkeypatch, "plugged", source)
    result = settings(tmp_path, DATABASE + 'sinks.x.type = "plugged"', {"RELAY_SINKS__X__QUEUE": text})
    assert result.sinks["x"].options.model_dump() == {"queue": text}


@pytest.mark.parametrize(
    ("text", "value"),
    [
        ("4", 4),
        ("1.5", 1.5),
        ("true", True),
        ('"4"', "4"),
        ("[1, 2]", [1, 2]),
        ('{"a": [1]}', {"a": [1]}),
        ("{ a = [1] }", {"a": [1]}),
        ("30s", "30s"),
        ("", ""),
        ("4\nother = 5", "4\nother = 5"),
        ("2024-01-01", "2024-01-01"),
        ("postgresql://u:p@h/db", "postgresql://u:p@h/db"),
    ],
)
def test_values(text: str, value: Any) -> None:
    assert parse_value(text) == value


ROUTES = '[{ kind = "order.*", sink = "orders" }] ... TOML or JSON'
KEY = f"... RELAY_ROUTES ... {ROUTES} ... RELAY_ROUTES__0__SHARE ..."


@pytest.mark.parametrize(
    ("name", "value", "problem"),
    [
        ("RELAY_ROUTES", "order.* -> orders", f'routes: ... {ROUTES} ... got "order.* -> orders"'),
        ("RELAY_ROUTES", '{ kind = "*" }', f'routes: ... {ROUTES} ... got {{"kind": "*"}}'),
        ("RELAY_ROUTES", '["*"]', 'routes[0]: ... table ... TOML or JSON ... got "*"'),
        ("RELAY_ROUTES__0__KIND", "*", f"{KEY} no route"),
        ("RELAY_ROUTES_KIND", "*", f"{KEY} no route"),
        ("RELAY_SINKS__ORDERS__CLIENT", "a=1", 'sinks.orders.client: ... table ... TOML or JSON ... got "***"'),
    ],
)
def test_a_list_or_a_table_that_is_none(tmp_path: Path, name: str, value: str, problem: str) -> None:
    assert problems(tmp_path, MEMORY, {name: value}) == [Facts(f"environment {name}: {problem}")]


def test_a_route_that_the_file_does_not_have(tmp_path: Path) -> None:
    route = '[[routes]]\nkind = "b"\nsink = "orders"\n'
    (problem,) = problems(tmp_path, MEMORY + route, {"RELAY_ROUTES__1__SHARE": "[0, 5]"})
    assert problem == Facts(f"environment RELAY_ROUTES__1__SHARE: {KEY} only route 0")
    (problem,) = problems(tmp_path, MEMORY + route * 2, {"RELAY_ROUTES__2__SHARE": "[0, 5]"})
    assert problem == Facts("routes 0 to 1")


@pytest.mark.parametrize(
    ("name", "problem"),
    [
        ("RELAY_DATABSE_URL", '... nearest is "RELAY_DATABASE_URL"'),
        (
            "RELAY_SINK__ORDERS__TYPE",
            '... nearest is "RELAY_SINKS__ORDERS__TYPE"',
        ),
        ("RELAY_CONFIGS", '... nearest is "RELAY_CONFIG"'),
        (
            "RELAY_DATABASE_URLS",
            'database.urls: ... nearest is "RELAY_DATABASE_URL" ... got "RELAY_DATABASE_URLS"',
        ),
        (
            "RELAY_SINKS__ORDERS__WROKERS",
            "sinks.orders.wrokers: ... "
            'nearest is "RELAY_SINKS__ORDERS__WORKERS" ... got "RELAY_SINKS__ORDERS__WROKERS"',
        ),
        ("RELAY_SINKS__ORDRES__WORKERS", '... nearest is "orders" ... got "ordres"'),
        ("RELAY_SINKS__ORDERS__WORKERS", 'sinks.orders.workers: expected a whole number, got "x"'),
        ("RELAY_SINKS__ORDERS__KEEP", 'sinks.orders.keep: expected true or false, got "x"'),
        ("RELAY_SINKS__ORDERS__WORKERS__N", "... table ... sinks.orders.workers"),
        ("RELAY_SINKS__ORDERS", 'sinks.orders: ... table ... TOML or JSON ... got "x"'),
    ],
)
def test_a_wrong_variable(tmp_path: Path, name: str, problem: str) -> None:
    assert problems(tmp_path, MEMORY + "workers = 1", {name: "x"}) == [Facts(f"environment {name}: {problem}")]


def test_two_variables_for_one_key(tmp_path: Path) -> None:
    env = {"RELAY_LOG_LEVEL": "info", "RELAY_LOG__LEVEL": "debug"}
    assert problems(tmp_path, MEMORY, env) == [Facts("environment RELAY_LOG__LEVEL: ... log.level ... RELAY_LOG_LEVEL")]


def test_names_that_are_not_for_the_settings(tmp_path: Path) -> None:
    links = {"RELAY_PORT": "tcp://10.0.0.1:80", "RELAY_METRICS_SERVICE_HOST": "x", "RELAY_PORT_80_TCP_ADDR": "x"}
    env = {"PATH": "/bin", "KUBERNETES_SERVICE_HOST": "10.0.0.1", **links}
    assert settings(tmp_path, MEMORY, env).sinks["orders"].workers == 1
    env |= {"RELAY_DASHBOARD_PORT": "tcp://10.0.0.1:80", "RELAY_ADOPT_SERVICE_HOST": "x"}
    assert settings(tmp_path, MEMORY, env).sources.warnings == []


@pytest.mark.parametrize(
    "word", ["VERSION", "SRC", "HOST", "PORT", "IMAGE_TAG", "TEST_POSTGRES_URL", "A__B", "", "LOGS"]
)
def test_another_programs_variable_is_ignored(tmp_path: Path, word: str) -> None:
    assert settings(tmp_path, MEMORY, {f"RELAY_{word}": "1.2"}).sources.warnings == []


@pytest.mark.parametrize(
    "word",
    [
        "DB_URL",
        "DATABASE_URI",
        "LOGLEVEL",
        "LOG_LVL",
        "CONFIG_FILE",
        "ROUTE",
        "SINKS_ORDERS_KEEP",
        "HTTP__PORT",
        "LOG_LEVLE",
    ],
)
def test_a_near_miss_is_an_error(tmp_path: Path, word: str) -> None:
    (problem,) = problems(tmp_path, MEMORY, {f"RELAY_{word}": "x"})
    assert problem.startswith(f"environment RELAY_{word}: ")


def test_a_name_that_only_begins_like_a_section_is_a_warning(tmp_path: Path) -> None:
    assert settings(tmp_path, MEMORY, {"RELAY_HTTP_PORT": "80"}).sources.warnings == [
        Facts("environment RELAY_HTTP_PORT: ... ignored ... [http] ... address, stuck_after")
    ]


def test_a_name_that_shares_most_letters_with_a_setting_is_no_error(tmp_path: Path) -> None:
    name = "RELAY_DATABASE_USER"
    assert settings(tmp_path, MEMORY, {name: "x"}).sources.warnings == [Facts(f"environment {name}: ... ignored")]


def test_a_variable_that_the_configuration_refers_to_may_have_any_name(tmp_path: Path) -> None:
    env = {"RELAY_DB_URL": "postgresql://db/app", "RELAY_DATABASE_HOST": "direct"}
    env["RELAY_DATABASE_LISTEN_URL"] = "postgresql://${RELAY_DATABASE_HOST}/app"
    result = settings(tmp_path, 'database.url = "${RELAY_DB_URL}"', env)
    assert (result.database.url, result.database.listen_url) == ("postgresql://db/app", "postgresql://direct/app")
    assert result.sources.warnings == []


@pytest.mark.parametrize(
    ("name", "value", "fact"),
    [
        pytest.param("RELAY_SINKS__\udcff", "2", "UTF-8", id="bytes in a name"),
        pytest.param("RELAY_DATABASE_URL", "postgresql://me:${\udcff}@db/app", "UTF-8", id="bytes in a value"),
        pytest.param("RELAY_SINKS", '{"\\ud800": 1}', "UTF-8", id="half a surrogate pair"),
        pytest.param("RELAY_SINKS__ORDERS__WORKERS", "0x" + "f" * 5000, "digits", id="a long number"),
        pytest.param(f"RELAY_ROUTES__{'9' * 5000}__KIND", "a", "no route", id="a long index"),
    ],
)
def test_what_python_cannot_print_or_convert(tmp_path: Path, name: str, value: str, fact: str) -> None:
    assert problems(tmp_path, MEMORY, {name: value}) == [Facts(f"environment {name}: ... {fact}")]
