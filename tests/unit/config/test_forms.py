"""Configuration as editors, shells and other frameworks write it gives the same settings as the clean form."""

from __future__ import annotations

import json
import os
import ssl
from pathlib import Path

import pytest
from psycopg.conninfo import conninfo_to_dict

from relay.commands import Globals
from relay.config.load import load
from relay.errors import ConfigError
from sinks.redis.connection import pool_at, sentinel_pools
from sinks.redis.url import parse
from tests.unit.configured import DATABASE, MEMORY, problems, settings

ENCODINGS = ["utf-8", "utf-8-sig", "utf-16", "utf-32"]
URL = "postgresql://me:pw@db:5433/app"


@pytest.mark.parametrize("encoding", ENCODINGS)
@pytest.mark.parametrize("newline", ["\n", "\r\n", "\r"])
def test_a_file_and_a_secret_in_each_encoding(tmp_path: Path, encoding: str, newline: str) -> None:
    file, secret = tmp_path / "relay.toml", tmp_path / "secret"
    secret.write_text("pä ss\n\n", encoding, newline=newline)
    file.write_text(
        f'# Größe\n[database]\nurl = "postgresql://me:${{file:{secret}}}@db/app"\n', encoding, newline=newline
    )
    assert conninfo_to_dict(load(file, {}).database_url())["password"] == "pä ss"


@pytest.mark.parametrize("encoding", ["utf-16-le", "utf-16-be", "utf-32-le", "utf-32-be"])
def test_a_file_in_either_byte_order(tmp_path: Path, encoding: str) -> None:
    (tmp_path / "relay.toml").write_text(f'\ufeff# Größe\ndatabase.url = "{URL}"', encoding)
    assert load(tmp_path / "relay.toml", {}).database_url() == URL


def test_a_secret_in_utf_16_without_its_mark_is_refused(tmp_path: Path) -> None:
    (tmp_path / "secret").write_text("hunter2", "utf-16-le")
    (problem,) = problems(tmp_path, f'database.url = "postgresql://me:${{file:{tmp_path}/secret}}@db/app"')
    assert "UTF-16 without a byte-order mark" in problem


@pytest.mark.parametrize(
    "value", ["hunter2", "2hunter2", "“hunter2”", '"hunter2', '"\\hunter2"', '"\\uhunter2"', '"a" hunter2', "[hunter2]"]
)
def test_invalid_toml_is_located_without_quoting_a_value(tmp_path: Path, value: str) -> None:
    (problem,) = problems(tmp_path, f"{MEMORY}password = {value}\n")
    assert "line 4" in problem
    assert "unter" not in problem


@pytest.mark.parametrize(
    ("written", "clean"),
    [
        ('history = "7 days"', 'history = "7d"'),
        ('history = "1w"', 'history = "7d"'),
        ('lease = "1h30m"', "lease = 5400"),
        ('batch_bytes = "8Mi"', 'batch_bytes = "8MiB"'),
        ('batch_messages = "2,000"', "batch_messages = 2000"),
        ('rate = "500/sec"', "rate = 500"),
        ('rate = "10 req/s"', "rate = 10"),
        ('rate = "30/min"', 'rate = "30/m"'),
        ('order = "Key"\nafter_dead = " BLOCK"', 'order = "key"\nafter_dead = "block"'),
        ('[log]\nlevel = "warn"\nformat = "JSON"', '[log]\nlevel = "warning"\nformat = "json"'),
        ('[log]\nlevel = "WARN"', '[log]\nlevel = "warning"'),
        (
            '[[watchdog.rules]]\nlimit = "5 min"\nstate = "idle_in_transaction"',
            '[[watchdog.rules]]\nlimit = 300\nstate = "idle in transaction"',
        ),
        ('[dashboard.users.a]\nrole = "Operator"', '[dashboard.users.a]\nrole = "operator"'),
        ('[adopt.a]\nlibrary = "GoodJob"\nscheduled = "Now"', '[adopt.a]\nlibrary = "good_job"\nscheduled = "now"'),
        (
            '[sinks.b]\ntype = "Redis_Stream"\nurl = "redis://r"\nenvelope = "RAW"',
            '[sinks.b]\ntype = "redis-stream"\nurl = "redis://r"',
        ),
        (
            '[sinks.b]\ntype = "sidekiq"\nurl = "redis://r"\nschedule = "Sidekiq"',
            '[sinks.b]\ntype = "sidekiq"\nurl = "redis://r"\nschedule = "sidekiq"',
        ),
    ],
)
def test_values(tmp_path: Path, written: str, clean: str) -> None:
    assert settings(tmp_path, MEMORY + written).model_dump() == settings(tmp_path, MEMORY + clean).model_dump()


def test_a_capital_m_stays_minutes_with_a_warning(tmp_path: Path) -> None:
    text = MEMORY + 'history = "6M"\nbatch_bytes = "4M"\nrate = "6/M"\n[[watchdog.rules]]\nlimit = "1M"'
    result = settings(tmp_path, text)
    assert result.sinks["orders"].history == 360
    assert [line.split(": ", 1)[1] for line in result.sources.warnings] == [
        'sinks.orders.history: "6M" means 6 minutes (write 6m), not 6 months (write 180d)',
        'watchdog.rules[0].limit: "1M" means 1 minute (write 1m), not 1 month (write 30d)',
    ]


def test_a_respelled_value_reaches_the_database_without_the_brokers_secrets(tmp_path: Path) -> None:
    text = DATABASE + '[sinks.a]\ntype = "Sidekiq"\nurl = "${UNSET}"\norder = "KEY"\nschedule = "Relay"'
    (tmp_path / "relay.toml").write_text(text)
    result = load(tmp_path / "relay.toml", {}, brokers=False)
    sink = result.sinks["a"]
    assert (sink.shards, sink.type, sink.options.schedule) == (64, "sidekiq", "relay")


@pytest.mark.parametrize("end", ["\n", "\r", "\r\n"])
def test_variables_that_end_in_a_line_break(tmp_path: Path, end: str) -> None:
    text = '[sinks.a]\ntype = "sidekiq"\nurl = "redis://:${PASSWORD}@r/0"'
    clean = {"RELAY_DATABASE_URL": URL, "PASSWORD": "pw", "RELAY_SINKS__A__QUEUE": "2024", "RELAY_LOG_LEVEL": "error"}
    result = settings(tmp_path, text, {name: value + end for name, value in clean.items()})
    assert result.model_dump() == settings(tmp_path, text, clean).model_dump()
    assert result.database_url() == URL


@pytest.mark.parametrize(
    ("written", "clean"),
    [
        *[
            (URL.replace("postgresql", scheme), URL)
            for scheme in ("postgresql+psycopg", "postgresql+asyncpg", "postgis", "jdbc:postgresql", "ecto", "Postgres")
        ],
        *[(text, URL) for text in (f"{URL}\r\n", f" {URL} ", f'"{URL}"', f"'{URL}'")],
        *[
            (f"{URL}?{query}", URL)
            for query in ("schema=public", "pgbouncer=true", "supa=x", "pool=5&encoding=unicode")
        ],
        (f"{URL}?schema=public&sslmode=verify-full&connection_limit=1", f"{URL}?sslmode=verify-full"),
        (f"{URL}?ssl=require", f"{URL}?sslmode=require"),
        (f"{URL}?ssl=true", f"{URL}?sslmode=require"),
        (f"{URL}?sslmode=no-verify", f"{URL}?sslmode=require"),
        ("postgresql://me:a?pool=b@db/app?pool=5", "user=me password=a?pool=b host=db dbname=app"),
        (
            "jdbc:postgresql://db/app?user=me&password=a+b&ssl=true&ApplicationName=x&currentSchema=y",
            "host=db dbname=app user=me password='a b' sslmode=verify-full application_name=x",
        ),
        ("jdbc:postgresql://db/app?sslmode=require&ssl=true", "postgresql://db/app?sslmode=require"),
    ],
)
def test_database_urls(tmp_path: Path, written: str, clean: str) -> None:
    text = f'database = {{ url = {json.dumps(written)}, standbys = ["${{STANDBY}}"] }}'
    result = settings(tmp_path, text, {"STANDBY": written})
    [standby] = result.standby_urls().values()
    for url in (result.database.url, result.database_url(), standby()):
        assert conninfo_to_dict(url) == conninfo_to_dict(clean)


def test_a_password_is_encoded_in_a_url_of_java(tmp_path: Path) -> None:
    result = settings(tmp_path, 'database.url = "jdbc:postgresql://db/app?password=${PW}"', {"PW": "a&b+c d"})
    assert conninfo_to_dict(result.database_url())["password"] == "a&b+c d"


@pytest.mark.parametrize("url", [f"{URL}?sslaccept=strict", "host=db;password=pw"])
def test_what_would_be_misread_stays_refused(tmp_path: Path, url: str) -> None:
    (problem,) = problems(tmp_path, f'database.url = "{url}"')
    assert "pw" not in problem


def test_database_url_alone_gets_a_hint(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    with pytest.raises(ConfigError, match=r'set RELAY_DATABASE_URL="\$DATABASE_URL"'):
        load(None, {"DATABASE_URL": URL})
    (problem,) = problems(tmp_path, "", {"DATABASE_URL": URL})
    assert 'url = "${DATABASE_URL}"' in problem


@pytest.mark.parametrize(
    ("written", "clean"),
    [
        ("redis://r:6380/1\r\n", "redis://r:6380/1"),
        (" redis://r/1 ", "redis://r/1"),
        ("valkeys://r/1", "rediss://r/1"),
        ("valkey+cluster://a,b", "redis+cluster://a,b"),
        ("redis+socket:///run/redis.sock?virtual_host=2", "unix:///run/redis.sock?db=2"),
    ],
)
def test_redis_urls(written: str, clean: str) -> None:
    assert parse(written) == parse(clean)


@pytest.mark.parametrize("mode", ["CERT_NONE", "CERT_OPTIONAL", "CERT_REQUIRED"])
def test_celerys_names_for_the_check_of_a_certificate(tmp_path: Path, mode: str) -> None:
    url = f"rediss+sentinel://s/main?ssl_cert_reqs={mode}"
    config = settings(tmp_path, f'{DATABASE}[sinks.a]\ntype = "celery"\nurl = "{url}"').sinks["a"].config
    for pool in (pool_at(parse(f"rediss://r/0?ssl_cert_reqs={mode}"), config), *sentinel_pools(parse(url), config)):
        assert pool.make_connection().cert_reqs == getattr(ssl, mode)


def test_a_configuration_in_a_pipe_can_be_loaded_twice():
    reader, writer = os.pipe()
    with open(reader), open(writer, "w") as pipe:
        pipe.write(MEMORY)
        pipe.close()
        assert [list(load(Path(f"/dev/fd/{reader}"), {}).sinks) for _ in range(2)] == [["orders"], ["orders"]]


def test_a_command_that_needs_only_the_database_warns_once_of_an_ignored_variable(tmp_path, monkeypatch, capsys):
    monkeypatch.setenv("RELAY_DATABASE_NAME", "staging")
    (tmp_path / "relay.toml").write_text(MEMORY)
    options = Globals(tmp_path / "relay.toml")
    options.base()
    assert "RELAY_DATABASE_NAME: ignored" in capsys.readouterr().err
    options.settings()
    assert capsys.readouterr().err == ""
