"""The programs of docs/writing/ and examples/plain-drivers/, each run as it stands."""

from __future__ import annotations

import os
import shlex
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import psycopg
import pytest
from psycopg.conninfo import conninfo_to_dict

from tests.harness.examples import BLOCK, REDIS_URL, ROOT, Example
from tests.harness.redis_sinks import entries
from tests.servers.base import ServerUnavailable, cache_dir
from tests.servers.debian import chrooted, debian_root
from tests.servers.node import npm_package
from tests.servers.packages import apt_install, maven_jars

PAGES = Path(__file__).parents[2] / "docs" / "writing"
DOCUMENT = "".join((PAGES / name).read_text() for name in ("sql.md", "python.md"))
EXAMPLES = [(language, text) for language, text in BLOCK.findall(DOCUMENT) if "order.paid" in text]

DJANGO = """
import os
import django
from django.conf import settings
from psycopg.conninfo import conninfo_to_dict

info = conninfo_to_dict(os.environ["DATABASE_URL"])
place = {"NAME": info["dbname"], "USER": info["user"], "HOST": info["host"], "PORT": info["port"]}
settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.postgresql", **place}})
django.setup()
"""


def examples(language: str) -> list[str]:
    return [text for found, text in EXAMPLES if found == language]


@pytest.fixture
def conn(relay_database_url: str) -> Iterator[psycopg.Connection]:
    with psycopg.connect(relay_database_url, autocommit=True) as connection:
        connection.execute("create table orders (id bigint primary key, status text)")
        connection.execute("insert into orders values (42, 'new')")
        yield connection


def check(conn: psycopg.Connection) -> None:
    """Every example leaves the same behind."""
    assert conn.execute("select * from orders").fetchall() == [(42, "paid")]
    columns = "kind, payload::jsonb, key, dedupe_key, round(extract(epoch from run_at - created_at) / 60)"
    assert conn.execute(f"select {columns} from relay.outbox order by id".encode()).fetchall() == [
        ("order.paid", {"id": 42}, "42", None, None),
        ("SendReceipt", [42], None, "receipt-42", 5),
    ]


def run(*argv: str | os.PathLike[str], cwd: Path, **env: str) -> None:
    done = subprocess.run(
        argv, cwd=cwd, env={**os.environ, **env}, capture_output=True, text=True, timeout=800, check=False
    )
    assert done.returncode == 0, done.stdout + done.stderr


def test_no_language_is_forgotten() -> None:
    assert {language for language, _ in EXAMPLES} == {"sql", "plpgsql", "python"}
    assert {file.suffix for file in ROOT.glob("examples/plain-drivers/[Pp]ay.*")} == {".rb", ".go", ".java", ".js"}


@pytest.mark.parametrize("text", examples("sql") + examples("plpgsql"))
def test_sql(conn: psycopg.Connection, text: str) -> None:
    conn.execute(text.encode())
    check(conn)


@pytest.mark.parametrize("text", examples("python"), ids=lambda text: text.splitlines()[0].strip("# "))
def test_python(conn: psycopg.Connection, relay_database_url: str, tmp_path: Path, text: str) -> None:
    script = tmp_path / "example.py"
    script.write_text((DJANGO if "django" in text else "") + text)
    run(sys.executable, "-W", "error", script, cwd=tmp_path, DATABASE_URL=relay_database_url)
    check(conn)


def test_the_schema(database_url: str, tmp_path: Path) -> None:
    [text] = [text for language, text in BLOCK.findall(DOCUMENT) if "import migrate" in text]
    script = tmp_path / "example.py"
    script.write_text(text)
    run(sys.executable, "-W", "error", script, cwd=tmp_path, DATABASE_URL=database_url)
    with psycopg.connect(database_url) as conn:
        conn.execute("insert into relay.outbox (kind, payload) values ('k', '1')")


@pytest.fixture
def drivers(database_url, redis_url, tmp_path):
    return Example("plain-drivers", tmp_path, {REDIS_URL: redis_url}, DATABASE_URL=database_url)


@pytest.fixture
def check_delivers(drivers, database_url, redis_client):
    """Gives a function that follows the README with the command of one program."""

    def follow(command, **env):
        *prepare, deliver = drivers.commands
        drivers.env |= env
        with psycopg.connect(database_url, autocommit=True) as conn:
            conn.execute((drivers.folder / "orders.sql").read_bytes())
            drivers.run(*prepare, command)
            check(conn)
        drivers.run(deliver)
        assert [entry["kind"] for entry in entries(redis_client, "shop")] == [b"order.paid"]

    return follow


@pytest.mark.timeout(900)  # the first time it downloads and compiles
def test_node(check_delivers) -> None:
    check_delivers("node pay.js", NODE_PATH=str(npm_package("pg", "8")))


@pytest.mark.timeout(900)  # the first time it downloads and compiles
@pytest.mark.long
def test_go(check_delivers) -> None:
    if not shutil.which("go"):
        apt_install("golang-go")
    caches = {"GOMODCACHE": str(cache_dir() / "go" / "mod"), "GOCACHE": str(cache_dir() / "go" / "build")}
    check_delivers("go run -mod=mod .", **caches)


@pytest.mark.timeout(900)  # the first time it downloads and compiles
@pytest.mark.long
def test_java(check_delivers, database_url: str) -> None:
    jars = maven_jars("org.postgresql:postgresql:42.7.4")
    info = conninfo_to_dict(database_url)
    url = f"jdbc:postgresql://{info['host']}:{info['port']}/{info['dbname']}?user={info['user']}"
    check_delivers("java Pay.java", CLASSPATH=f"{jars}/*", JDBC_URL=url)


@pytest.mark.timeout(900)  # the first time it downloads and compiles
@pytest.mark.long
def test_rails(check_delivers) -> None:
    root = debian_root("bookworm", "ruby-activerecord", "ruby-pg")
    if os.geteuid() != 0:
        raise ServerUnavailable("Rails' ActiveRecord", "a run as root", "only root can chroot")
    check_delivers(f"{shlex.join(chrooted(root, 'ruby'))} < pay.rb")


def test_page_on_testing(database_url: str, tmp_path: Path) -> None:
    (_, text), *_ = BLOCK.findall((PAGES.parent / "jobs/testing.md").read_text())
    (tmp_path / "test_shop.py").write_text(text)
    run(sys.executable, "-m", "pytest", cwd=tmp_path, DATABASE_URL=database_url)
