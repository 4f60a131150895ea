"""The examples for TypeScript, Go and Java, run as their READMEs say."""

from __future__ import annotations

import re
import shutil
from contextlib import closing
from pathlib import Path

import pytest
from psycopg.conninfo import conninfo_to_dict

from relay.database import migrations
from relay.database.connection import Database
from release.schema_script import schema_script
from tests.harness.examples import Example
from tests.servers.base import cache_dir
from tests.servers.packages import CHEAP_JAVA, apt_install

pytestmark = [pytest.mark.long, pytest.mark.timeout(1200)]  # The first time, they download and compile.


class Project(Example):
    """An example in a checkout in which `make dist` has built the SQL file."""

    def __init__(self, root: Path, url: str, name: str) -> None:
        super().__init__(name, root, DATABASE_URL=url, TEST_DATABASE_URL=url)
        self.url = url
        (root / "dist").mkdir()
        (root / "dist" / "outbox-relay-1.2.3.sql").write_text(schema_script("1.2.3"), encoding="utf-8")

    def prepare_npm(self) -> None:
        if not shutil.which("npm"):
            apt_install("nodejs", "npm")
        options = {"ignore_scripts": "true", "prefer_offline": "true", "audit": "false", "fund": "false"}
        self.env |= {f"npm_config_{name}": value for name, value in options.items()}

    def check_types(self) -> None:
        self.run("npx tsc --noEmit --strict --skipLibCheck --module nodenext --target es2022 src/*.ts")

    def assert_schema_is_complete(self) -> None:
        with closing(Database(self.url)) as database:
            assert (migrations.missing(database.query), migrations.unfinished(database.query)) == ([], [])


def test_drizzle(tmp_path, database_url):
    project = Project(tmp_path, database_url, "typescript-drizzle")
    project.prepare_npm()
    assert re.search(r"\bpass 2\b", project.run(*project.commands))
    project.run("npx drizzle-kit push --force")
    project.assert_schema_is_complete()
    outer = 'import { drizzle } from "drizzle-orm/node-postgres";\nimport { pay } from "./shop.js";\n'
    (project.folder / "src/outer.ts").write_text(outer + '// @ts-expect-error\npay(drizzle(""), 42);\n')
    project.check_types()


def test_prisma(tmp_path, database_url):
    project = Project(tmp_path, database_url, "typescript-prisma")
    # Otherwise Prisma reports its use, and downloads the engine for migrations from a server of its own.
    project.env |= {"CHECKPOINT_DISABLE": "1", "PRISMA_SCHEMA_ENGINE_BINARY": shutil.which("false")}
    project.prepare_npm()
    if not shutil.which("psql"):
        apt_install("postgresql-client")
    assert re.search(r"\bpass 2\b", project.run(*project.commands))
    project.assert_schema_is_complete()
    project.check_types()


def test_go(tmp_path, database_url):
    if not shutil.which("go"):
        apt_install("golang-go")
    project = Project(tmp_path, database_url, "go")
    project.env |= {"GOMODCACHE": str(cache_dir() / "go" / "mod"), "GOCACHE": str(cache_dir() / "go" / "build")}
    project.env["GOFLAGS"] = "-count=1"
    assert "--- PASS" in project.run(*project.commands)
    project.assert_schema_is_complete()
    for mode in ("exec", "simple_protocol"):
        project.env["TEST_DATABASE_URL"] = f"{database_url}?default_query_exec_mode={mode}"
        assert "--- PASS" in project.run(project.commands[-1])


def test_java(tmp_path, database_url):
    if not shutil.which("mvn"):
        apt_install("maven", "default-jdk-headless")
    project, info = Project(tmp_path, database_url, "java"), conninfo_to_dict(database_url)
    project.env |= {
        "SPRING_DATASOURCE_URL": f"jdbc:postgresql://{info['host']}:{info['port']}/{info['dbname']}",
        "SPRING_DATASOURCE_USERNAME": info["user"],
        "SPRING_DATASOURCE_PASSWORD": info.get("password", ""),
        "JDK_JAVA_OPTIONS": " ".join(CHEAP_JAVA),
    }
    assert "Tests run: 3, Failures: 0, Errors: 0, Skipped: 0" in project.run(*project.commands)
    project.assert_schema_is_complete()
