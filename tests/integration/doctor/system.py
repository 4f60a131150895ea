"""A database with a configuration, and `relay doctor` on it, in this process."""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from contextlib import closing, redirect_stdout
from dataclasses import dataclass, field
from io import StringIO
from pathlib import Path
from typing import Any

import psycopg
import pytest
from psycopg.sql import Identifier

from relay.admin.apply import apply
from relay.config.load import load
from relay.database.connection import Database
from tests.harness.cli import call

HOSTILE = "x\"'; drop schema relay cascade; --$(id)\\"
"""A name that breaks out of every kind of quotes."""
SQL_STATEMENT = re.compile(r"""((?:"[^"]*"|'[^']*'|[^;"'])+);""")


@dataclass(frozen=True)
class Report:
    exit_code: int
    document: dict[str, list[dict[str, Any]]]

    @property
    def problems(self) -> set[str]:
        return {one["code"] for one in self.document["findings"]}

    @property
    def everything(self) -> list[dict[str, Any]]:
        return [one for name, section in self.document.items() if name != "error" for one in section]

    def all(self, code: str, containing: str = "") -> list[dict[str, Any]]:
        return [one for one in self.everything if one["code"] == code and containing in one["what"]]

    def one(self, code: str, containing: str = "") -> dict[str, Any]:
        found = self.all(code, containing)
        assert len(found) == 1, json.dumps([(one["code"], one["what"]) for one in self.everything], indent=1)
        return found[0]


@dataclass
class System:
    url: str
    """As a superuser."""
    folder: Path
    environment: dict[str, str] = field(default_factory=dict)
    roles: list[str] = field(default_factory=list)

    def configure(self, *, kind: str = "*", applied: bool = True, name: str = "main", **sink: Any) -> None:
        """One sink with these keys, and one route to it."""
        self.environment = {
            "RELAY_SINKS": json.dumps({name: {"type": "memory", **sink}}),
            "RELAY_ROUTES": json.dumps([{"kind": kind, "sink": name}]),
        }
        if applied:
            with closing(Database(self.url)) as database:
                apply(database, load(None, {"RELAY_DATABASE_URL": self.url, **self.environment}))

    def run(self, *arguments: str, database: Mapping[str, Any] | None = None) -> tuple[int, str]:
        """Exit code and output of a command. `database`: keys of `[database]`."""
        keys = json.dumps({"url": self.url, **(database or {})})
        with pytest.MonkeyPatch.context() as patch, redirect_stdout(StringIO()) as output:
            patch.chdir(self.folder)
            for name, value in {**self.environment, "RELAY_DATABASE": keys}.items():
                patch.setenv(name, value)
            return call(*arguments), output.getvalue()

    def doctor(self, *options: str, **database: Any) -> Report:
        code, output = self.run("doctor", "--json", "--timeout", "60s", *options, database=database)
        report = Report(code, json.loads(output))
        assert code == (3 if (report.everything if "--strict" in options else report.problems) else 0)
        return report

    def sql(self, text: str, *parameters: Any, url: str | None = None) -> list[tuple[Any, ...]]:
        with psycopg.connect(url or self.url, autocommit=True) as conn:
            cursor = conn.execute(text.encode(), parameters or None)
            return cursor.fetchall() if cursor.description else []

    def follow(self, finding: Mapping[str, Any], url: str | None = None) -> None:
        """Run its SQL or its command of ours. SQL is sent statement by statement, as psql does."""
        if finding["language"] == "shell":
            assert self.run(*finding["command"].removeprefix("relay ").split())[0] == 0
            return
        with psycopg.connect(url or self.url, autocommit=True) as conn:
            for one in SQL_STATEMENT.findall(finding["command"]):
                conn.execute(one.encode())
        assert self.sql("select to_regnamespace('relay') is not null") == [(True,)]

    def cures(self, code: str, containing: str = "", **database: Any) -> dict[str, Any]:
        """The one finding with this code; its command must end it."""
        finding = self.doctor(**database).one(code, containing)
        self.follow(finding)
        assert self.doctor(**database).all(code, containing) == []
        return finding

    def role(self, name: str, options: str = "") -> str:
        """Create a login role; returns a URL with it."""
        self.sql(f"create role {quoted(name)} login {options}")
        self.roles.append(name)
        return psycopg.conninfo.make_conninfo(self.url, user=name)

    def insert(self, count: int = 1, *, kind: str = "made", size: int = 10, age: str = "0") -> None:
        """Messages of about so many bytes, which were written so long ago."""
        self.sql(
            "insert into relay.outbox (kind, payload, created_at)"
            " select %s, to_json(repeat('x', %s)), now() - %s::interval from generate_series(1, %s)",
            *(kind, size, age, count),
        )

    def drop_roles(self) -> None:
        for name in self.roles:
            self.sql(f"drop owned by {quoted(name)} cascade; drop role {quoted(name)}")


def quoted(name: str) -> str:
    return Identifier(name).as_string()
