"""The pages for TypeScript, Go and Java. Each becomes a project: its files are written, and its commands are run."""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
from contextlib import closing
from pathlib import Path

import psycopg
import pytest
from psycopg.conninfo import conninfo_to_dict

from relay.database import migrations
from relay.database.connection import Database
from release.schema_script import schema_script
from tests.servers.base import cache_dir
from tests.servers.packages import CHEAP_JAVA, apt_install

pytestmark = [pytest.mark.long, pytest.mark.timeout(1200)]  # The first time, they download and compile.

PAGES = Path(__file__).parents[2] / "docs" / "writing"
BLOCK = re.compile(r"^```(\w+)\n(.*?)^```$", re.MULTILINE | re.DOTALL)
TYPESCRIPT = {"tsx": "4", "typescript": "5", "@types/node": "20", "@types/pg": "8", "pg": "8"}
POM = """<project><modelVersion>4.0.0</modelVersion><groupId>shop</groupId><artifactId>shop</artifactId>
<parent><groupId>org.springframework.boot</groupId><artifactId>spring-boot-starter-parent</artifactId>
<version>4.2.0</version></parent><dependencies>{}</dependencies></project>"""


class Project:
    """A folder with the release's SQL file, and the files of a page or of one section of it."""

    def __init__(self, folder: Path, url: str, page: str, section: str = "") -> None:
        self.folder, self.url = folder, url
        text = (PAGES / page).read_text(encoding="utf-8")
        self.blocks = BLOCK.findall(text.split(f"\n## {section}\n")[1].split("\n## ")[0] if section else text)
        self.env = {"DATABASE_URL": url, "TEST_DATABASE_URL": url}
        self.write("outbox-relay-1.2.3.sql", schema_script("1.2.3"))
        for language, block in self.blocks:
            if language not in ("console", "xml"):
                self.write(block.partition("\n")[0].split()[1], block)

    def write(self, name: str, text: str) -> None:
        (self.folder / name).parent.mkdir(parents=True, exist_ok=True)
        (self.folder / name).write_text(text, encoding="utf-8")

    def commands(self) -> list[str]:
        lines = [line for language, block in self.blocks if language == "console" for line in block.splitlines()]
        return [line.removeprefix("$ ") for line in lines]

    def run(self, *commands: str) -> str:
        argv, env = ["bash", "-ec", "\n".join(commands)], {**os.environ, **self.env}
        done = subprocess.run(argv, cwd=self.folder, env=env, capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stdout[-6000:] + done.stderr[-3000:]
        return done.stdout

    def install(self, packages: dict[str, str]) -> None:
        if not shutil.which("npm"):
            apt_install("nodejs", "npm")
        self.write("package.json", json.dumps({"type": "module", "dependencies": packages | TYPESCRIPT}))
        self.run("npm install --ignore-scripts --prefer-offline --no-audit --no-fund")

    def check_types(self) -> None:
        self.run("npx tsc --noEmit --strict --skipLibCheck --module nodenext --target es2022 src/*.ts")

    def assert_schema_is_complete(self) -> None:
        with closing(Database(self.url)) as database:
            assert (migrations.missing(database.query), migrations.unfinished(database.query)) == ([], [])


def test_drizzle(tmp_path, database_url):
    project = Project(tmp_path, database_url, "typescript.md", "Drizzle")
    project.install({"drizzle-orm": "0.45.4", "drizzle-kit": "0.31.11"})
    assert re.search(r"\bpass 2\b", project.run(*project.commands()))
    project.run("npx drizzle-kit push --force")
    project.assert_schema_is_complete()
    outer = 'import { drizzle } from "drizzle-orm/node-postgres";\nimport { pay } from "./shop.js";\n'
    project.write("src/outer.ts", outer + '// @ts-expect-error\npay(drizzle(""), 42);\n')
    project.check_types()


def test_prisma(tmp_path, database_url):
    project = Project(tmp_path, database_url, "typescript.md", "Prisma")
    # Otherwise Prisma reports its use, and downloads the engine for migrations from a server of its own.
    project.env |= {"CHECKPOINT_DISABLE": "1", "PRISMA_SCHEMA_ENGINE_BINARY": shutil.which("false")}
    project.install(dict.fromkeys(("prisma", "@prisma/client", "@prisma/adapter-pg"), "7.10.1"))
    *preparations, test = project.commands()
    project.run(*preparations)
    with psycopg.connect(database_url) as connection:
        connection.execute((tmp_path / "prisma" / "migrations" / "0_outbox" / "migration.sql").read_bytes())
        connection.execute("create table orders (id integer primary key, status text not null)")
    assert re.search(r"\bpass 2\b", project.run(test))
    project.check_types()


def test_go(tmp_path, database_url):
    if not shutil.which("go"):
        apt_install("golang-go")
    project = Project(tmp_path, database_url, "go.md")
    project.env |= {"GOMODCACHE": str(cache_dir() / "go" / "mod"), "GOCACHE": str(cache_dir() / "go" / "build")}
    project.env["GOFLAGS"] = "-mod=mod -count=1"
    project.run("go mod init shop", "go get github.com/jackc/pgx/v5@v5.13.0 github.com/pressly/goose/v3@v3.30.2")
    assert "--- PASS" in project.run(*project.commands())
    project.assert_schema_is_complete()
    for mode in ("exec", "simple_protocol"):
        project.env["TEST_DATABASE_URL"] = f"{database_url}?default_query_exec_mode={mode}"
        assert "--- PASS" in project.run(project.commands()[-1])


def test_java(tmp_path, database_url):
    if not shutil.which("mvn"):
        apt_install("maven", "default-jdk-headless")
    project, info = Project(tmp_path, database_url, "java.md"), conninfo_to_dict(database_url)
    project.write("pom.xml", POM.format(dict(project.blocks)["xml"]))
    project.env |= {
        "SPRING_DATASOURCE_URL": f"jdbc:postgresql://{info['host']}:{info['port']}/{info['dbname']}",
        "SPRING_DATASOURCE_USERNAME": info["user"],
        "SPRING_DATASOURCE_PASSWORD": info.get("password", ""),
        "JDK_JAVA_OPTIONS": " ".join(CHEAP_JAVA),
    }
    assert "Tests run: 3, Failures: 0, Errors: 0, Skipped: 0" in project.run(*project.commands())
    project.assert_schema_is_complete()
