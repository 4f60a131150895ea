"""Connection strings of PostgreSQL that libpq refuses: its reason, what to do, and no part of a password.

The same could go for any value that a library parses: its words say what is wrong, and quote what it was given.
"""

from __future__ import annotations

import json
from pathlib import Path

import psycopg
import pytest

from tests.harness.facts import Facts
from tests.unit.configured import problems

FORMS = "relay.toml: database.url: ... postgresql://user@host/database"
ENCODE = "... %40 ... ${NAME}"
QUOTE = r"... 'a b' ... \' ... ${NAME}"
SPACES = (
    'postgresql://me:p" w@db/app',
    "spaces found in …, ... %20",
    "***@db",
)


@pytest.mark.parametrize(
    ("url", "reason", "shown"),
    [
        ("postgresql://db/app?pasword=pw", 'invalid URI query parameter ... "password"', "//db/app?pasword=***"),
        ("postgresql://db/app?sslmode", f'missing key/value separator "=" in URI query parameter; {ENCODE}', "?***"),
        ("postgresql://me:pw%@db/app", f"invalid percent-encoded token; {ENCODE}", "//me:***@db/app"),
        *([SPACES] if psycopg.pq.version() >= 180000 else []),  # An older libpq takes them.
        ("postgresql://me:p@w@db/app", f'an "@" in the host; {ENCODE}', "//me:***@db/app"),
        ("postgresql://me:p/w@db/app", f"a port that is not a number; {ENCODE}", "//me:***@db/app"),
        ("host=db colour=red", "invalid connection option ... sslmode", "host=*** colour=***"),
        ("postgresql://db?/app=pw", "invalid URI query parameter ... sslmode", "//db?***"),
        ("host=db pasword = 'p w'", 'invalid connection option ... "password"', "host=*** pasword = ***"),
        ("host=db password='p w", f"unterminated quoted string; {QUOTE}", "host=*** password=***"),
        ("host=db password=p w", f'missing "=" after …; {QUOTE}', "host=*** password=*** w"),
    ],
)
def test_libpqs_reason_and_what_to_do(tmp_path: Path, url: str, reason: str, shown: str) -> None:
    (problem,) = problems(tmp_path, f"[database]\nurl = {_toml(url)}")
    assert problem == Facts(f"{FORMS} ... {reason}")
    assert shown in problem.replace('\\"', '"')
    assert "pw" not in problem


@pytest.mark.parametrize("url", ["", "mysql://root:pw@db/app", "http://me:pw@db?a=b", "  "])
def test_what_is_no_such_string_at_all(tmp_path: Path, url: str) -> None:
    (problem,) = problems(tmp_path, f"[database]\nurl = {_toml(url)}")
    assert problem == Facts(f"{FORMS} ... got")
    assert "(" not in problem, "it has no reason of libpq"
    assert "pw" not in problem


def test_a_listen_url_is_told_the_same(tmp_path: Path) -> None:
    text = '[database]\nurl = "postgresql://db/app"\nlisten_url = "postgresql://me:pw%@db/app"'
    (problem,) = problems(tmp_path, text)
    assert problem.startswith("relay.toml: database.listen_url: expected a PostgreSQL connection string")
    assert "invalid percent-encoded token" in problem


def _toml(text: str) -> str:
    # A basic string of TOML is one of JSON.
    return json.dumps(text)
