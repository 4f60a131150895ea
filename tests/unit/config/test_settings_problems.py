"""Everything that can be wrong with a configuration, and what is said about it."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.harness.facts import Facts
from tests.unit.configured import DATABASE, MEMORY, problems, problems_of, write

WHOLE = "... whole number ... got"
SIZE = '... size ... "4MiB" ... got'
DURATION = '... duration ... "30s" ... got'
CONNECTION = "... postgresql://user@host/database"


@pytest.mark.parametrize(
    ("line", "problem"),
    [
        ("workers = 0", "sinks.orders.workers: expected at least 1, got 0"),
        ("workers = true", f"sinks.orders.workers: {WHOLE} true"),
        ("workers = 1.5", f"sinks.orders.workers: {WHOLE} 1.5"),
        ('workers = "many"', f'sinks.orders.workers: {WHOLE} "many"'),
        ("batch_messages = 0", "sinks.orders.batch_messages: expected at least 1, got 0"),
        ("batch_bytes = 0", "sinks.orders.batch_bytes: ... 1 to 2147483647 ... got 0"),
        ('batch_bytes = "4XB"', f'sinks.orders.batch_bytes: {SIZE} "4XB"'),
        ("max_attempts = 3000000000", "sinks.orders.max_attempts: expected at most 2147483647, got 3000000000"),
        ('lease = "soon"', f'sinks.orders.lease: {DURATION} "soon"'),
        ("lease = -1", f"sinks.orders.lease: {DURATION} -1"),
        ("lease = inf", f"sinks.orders.lease: {DURATION} Infinity"),
        ('send_timeout = "0s"', 'sinks.orders.send_timeout: ... above zero ... got "0s"'),
        ('lease = "19s"', 'sinks.orders.lease: ... twice send_timeout (20s), got "19s"'),
        (
            'send_timeout = "16s"',
            "sinks.orders.lease: ... twice send_timeout (32s), got 30.0 (the default)",
        ),
        ('backoff.base = "11m"', "sinks.orders.backoff.max: ... at least base (11m), got 600.0 (the default)"),
        ('backoff = { base = "2s", max = 1 }', "sinks.orders.backoff.max: ... at least base (2s), got 1"),
        ('backoff.max = "3651d"', 'sinks.orders.backoff.max: ... at most 10 years ... got "3651d"'),
        ("backoff = 5", "sinks.orders.backoff: expected a table, got 5"),
        ('order = "keys"', "sinks.orders.order: expected 'none' or 'key', got \"keys\""),
        ('after_dead = "stop"', "sinks.orders.after_dead: expected 'skip' or 'block', got \"stop\""),
        ("shards = 1025", "sinks.orders.shards: expected at most 1024, got 1025"),
        ("strict = 7", "sinks.orders.strict: expected true or false, got 7"),
        ("client = []", "sinks.orders.client: expected a table, got []"),
        ("keep = 7", "sinks.orders.keep: expected true or false, got 7"),
        ("wrokers = 1", 'sinks.orders.wrokers: ... nearest is "workers" ... got "wrokers"'),
        ("keeps = 1", 'sinks.orders.keeps: ... nearest is "keep" ... got "keeps"'),
        ("backoff.bse = 1", 'sinks.orders.backoff.bse: ... nearest is "base" ... got "bse"'),
    ],
)
def test_a_wrong_key_of_a_sink(tmp_path: Path, line: str, problem: str) -> None:
    assert problems(tmp_path, MEMORY + line) == [Facts(f"relay.toml: {problem}")]


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        (
            "",
            "database.url: ... RELAY_DATABASE_URL ... got nothing",
        ),
        ('database.url = ""', f'database.url: {CONNECTION} ... got ""'),
        ('database.url = "mysql://root:pw@db/app"', f'database.url: {CONNECTION} ... got "mysql://root:***@db/app"'),
        ('database = "postgresql://u:pw@db/app"', 'database: expected a table, got "postgresql://u:***@db/app"'),
        (DATABASE + "sinks = 5", "sinks: expected a table, got 5"),
        (DATABASE + "sinks.orders = 5", "sinks.orders: expected a table, got 5"),
        (DATABASE + "[sinks.orders]", "sinks.orders.type: expected a sink type, got nothing"),
        (DATABASE + "sinks.orders.type = 5", "sinks.orders.type: expected a string, got 5"),
        (
            DATABASE + 'sinks.orders.type = "memroy"',
            'sinks.orders.type: ... nearest is "memory" ... got "memroy"',
        ),
        (
            DATABASE + "routes = {}",
            'routes: ... [{ kind = "order.*", sink = "orders" }], got {}',
        ),
        (DATABASE + "routes = [5]", "routes[0]: expected a table, got 5"),
        (DATABASE + "log.level = 5", "log.level: expected 'debug', 'info', 'warning' or 'error', got 5"),
        (DATABASE + "[sink.x]", 'sink: ... nearest is "sinks" ... got "sink"'),
        (
            DATABASE + "zzz = 1",
            'zzz: ... adopt, cutover, dashboard, database, http, log, routes, run ... watchdog ... got "zzz"',
        ),
        (
            DATABASE + '"a key" = 1',
            '"a key": ... adopt, cutover, dashboard, database, http, log, routes, run ... watchdog ... got "a key"',
        ),
    ],
)
def test_a_wrong_section(tmp_path: Path, text: str, problem: str) -> None:
    (found,) = problems(tmp_path, text)
    assert found == Facts(f"relay.toml: {problem}")
    assert ":pw@" not in found


@pytest.mark.parametrize("name", ["Orders", "a.b", "ümlaut", "", "x" * 64, "unrouted"])
def test_a_wrong_sink_name(tmp_path: Path, name: str) -> None:
    assert problems(tmp_path, f'{DATABASE}[sinks."{name}"]\ntype = "memory"') == [
        Facts(f'relay.toml: sinks.{_key(name)}: ... 1 to 63 ... a-z ... "unrouted" ... got "{name}"')
    ]


def _key(name: str) -> str:
    return name if name.isascii() and name.isalnum() else f'"{name}"'


@pytest.mark.parametrize(
    ("lines", "problem"),
    [
        ('kind = "*"', "sink: expected a value, got nothing"),
        ('sink = "orders"', "kind: expected a value, got nothing"),
        ('kind = ""\nsink = "orders"', 'kind: ... at least 1 character ... got ""'),
        ('kind = "*"\nsink = "order"', 'sink: ... nearest is "orders" ... got "order"'),
        ('kind = "*"\nsink = "unrouted"', 'sink: ... one of orders ... got "unrouted"'),
        (
            'kind = "*"\nsink = "orders"\nshare = [50, 50]',
            "share: ... rising ... 0 to 100 ... got [50, 50]",
        ),
        ('kind = "*"\nsink = "orders"\nshare = [0, 101]', "share[1]: expected at most 100, got 101"),
        ('kind = "*"\nsink = "orders"\nshare = [-1, 5]', "share[0]: expected at least 0, got -1"),
        ('kind = "*"\nsink = "orders"\nshare = [0, true]', "share[1]: expected a whole number, got true"),
        ('kind = "*"\nsink = "orders"\nshare = [0]', "share[1]: expected a value, got nothing"),
        ('kind = "*"\nsink = "orders"\nshare = 50', "share: expected a list, got 50"),
        (
            'kind = "*"\nsink = "orders"\nshares = [0, 1]',
            'shares: ... nearest is "share" ... got "shares"',
        ),
    ],
)
def test_a_wrong_route(tmp_path: Path, lines: str, problem: str) -> None:
    expected = problem if problem.startswith("[") else f".{problem}"
    assert problems(tmp_path, f"{MEMORY}[[routes]]\n{lines}") == [Facts(f"relay.toml: routes[0]{expected}")]


def test_a_route_where_no_sink_is(tmp_path: Path) -> None:
    assert problems(tmp_path, DATABASE + '[[routes]]\nkind = "*"\nsink = "orders"') == [
        Facts('relay.toml: routes[0].sink: ... none ... got "orders"')
    ]


def test_all_problems_are_told_at_once(tmp_path: Path) -> None:
    text = """
    database = { url = "mysql:", timout = 1 }
    colour = "red"
    [sinks.a]
    type = "memory"
    workers = 0
    keep = "perhaps"
    lease = "1s"
    [sinks.b]
    type = "none"
    max_attempts = 0
    [[routes]]
    kind = ""
    sink = "c"
    share = [1, 1]
    """
    found = problems(tmp_path, text, {"RELAY_CUTOVR": "red"})
    assert found[0] == Facts('environment RELAY_CUTOVR: ... "RELAY_CUTOVER"')
    assert [line.split(": ")[1] for line in found[1:]] == [
        "colour",
        *("database.timout", "database.url"),
        *("sinks.a.workers", "sinks.a.lease", "sinks.a.keep", "sinks.b.max_attempts", "sinks.b.type"),
        *("routes[0].sink", "routes[0].kind", "routes[0].share"),
    ]
    assert {line.split(": ")[0] for line in found[1:]} == {"relay.toml"}


@pytest.mark.parametrize(
    ("content", "problem"),
    [
        (
            b"[database\n",
            "... TOML ... ']' ... line 1, column 10",
        ),
        (b"x = '\xff'", "... UTF-8 ... line 1"),
    ],
)
def test_a_file_that_is_no_toml(tmp_path: Path, content: bytes, problem: str) -> None:
    file = write(tmp_path, "")
    file.write_bytes(content)
    assert problems_of(file) == [Facts(f"relay.toml: {problem}")]


def test_a_folder_in_the_files_place(tmp_path: Path) -> None:
    (tmp_path / "relay.toml").mkdir()
    assert problems_of(tmp_path / "relay.toml") == [Facts("relay.toml: ... Is a directory")]


KAFKA = """
type = "kafka"
client = { "bootstrap.servers" = "b:1", "security.protocol" = "ssl", "ssl.ca.location" = "/no/ca" }
"""


@pytest.mark.parametrize(
    "sink",
    [
        'type = "redis-stream"\nurl = "rediss://h/0"\nclient.ssl_ca_certs = "/no/ca"',
        'type = "sidekiq"\nqueue = "q"\nurl = "rediss+sentinel://h/service/0"\nclient.ssl_certfile = "/no/ca"',
        'type = "redis-stream"\nurl = "rediss+cluster://h"\nclient.ssl_keyfile = "/no/ca"',
        'type = "sqs"\nqueue = "q"\nregion = "eu-west-1"\nclient.verify = "/no/ca"',
        KAFKA,
    ],
)
def test_a_file_that_a_client_needs_must_be_there(tmp_path: Path, sink: str) -> None:
    """A library would find out when it connects, and some of them in the middle of a batch."""
    (problem,) = problems(tmp_path, f"{DATABASE}[sinks.x]\n{sink}")
    assert problem.startswith("relay.toml: sinks.x.client")
    assert "/no/ca" in problem


def test_the_file_is_not_blamed_for_a_sink_of_the_environment(tmp_path: Path) -> None:
    variables = {"RELAY_SINKS__MAIL__TYPE": "redis-stream", "RELAY_SINKS__MAIL__WORKERS": "0"}
    assert problems(tmp_path, DATABASE, variables) == [
        "environment RELAY_SINKS__MAIL__WORKERS: sinks.mail.workers: expected at least 1, got 0",
        "environment RELAY_SINKS__MAIL__…: sinks.mail.url: expected a value, got nothing",
    ]
    assert problems(
        tmp_path, f'{DATABASE}[sinks.mail]\ntype = "redis-stream"', {"RELAY_SINKS__MAIL__WORKERS": "1"}
    ) == [
        "relay.toml: sinks.mail.url: expected a value, got nothing",
    ]
