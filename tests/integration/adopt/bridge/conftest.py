"""A team with a database that has never seen the relay."""

import json
import os
import re
import tempfile
import tomllib
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from uuid import uuid4

import pytest
import redis
import requests
from psycopg.conninfo import make_conninfo

from tests.harness.command import Command
from tests.harness.examples import BLOCK, ROOT
from tests.servers.base import autocommit, wait_until
from tests.servers.redis import run_redis
from tests.servers.sidekiq import sidekiq_at

SECTIONS = re.split(r"(?m)^#+ ", (ROOT / "docs/start/bridge.md").read_text())
PAGE = {text.partition("\n")[0]: dict(BLOCK.findall(text)) for text in SECTIONS}
"""The code blocks of the manual's page, by heading and language."""
JOBS = PAGE["Jobs to Sidekiq"]["sql"]
ADD_JOBS = "insert into jobs (job_class, args) select 'Note', jsonb_build_array(n) from generate_series(1, 20) n"
MIGRATION_WORDS = re.compile(r"(?i)cut-?over|percent|head.start|rollout|rollback|\bshare\b")

ADOPTION = """
[adopt.{0}]
library = "table"
table = "{0}"
sink = "jobs"
kind = "job_class"
body = "args"
run_at = "run_at"
empty = ["finished_at"]
done = {{ finished_at = "now()" }}
takeover_wait = 0
native_workers = "none"
"""
SKIP_TAKEOVERS = """
create schema harness;
create function harness.take() returns trigger language plpgsql as 'begin new.is_taken := true; return new; end';
create trigger take before insert on relay.source_tables for each row execute function harness.take()
"""
"""Unlike `takeover_wait`, this leaves the files that `relay init` writes as a user would get them."""
JOB_OPTIONS = "queue = 'default', retry = true, active_job = false"
"""The answer that states the options which a bridge to Sidekiq needs."""
SINK_OPTIONS = ("--set=sink.queue={header.queue:default}", "--set=sink.retry=true", "--set=sink.active_job=false")
"""The same as settings, which leave a table's own columns in force, and the third fact to be confirmed."""
SINK_LINES = 'queue = "{header.queue:default}"\nretry = true\nactive_job = false\n'
INSTALLED = (["relay_wake"], [True])


class Team:
    def __init__(self, url, folder, stack):
        self.url, self.file, self.stack = url, folder / "relay.toml", stack
        self.conn = stack.enter_context(autocommit(url))
        self.relay = Command(url, folder)

    def sql(self, text):
        cursor = self.conn.execute(text.encode())
        return cursor.fetchall() if cursor.description else None

    def new_role(self, attributes=""):
        """Its name, and the command as that role."""
        role = f"team_{uuid4().hex[:12]}"
        self.sql(f"create role {role} login password 'x' {attributes}")
        self.stack.callback(
            self.sql, f"reassign owned by {role} to current_user; drop owned by {role}; drop role {role}"
        )
        return role, Command(make_conninfo(self.url, user=role, password="x"), self.file.parent)

    def init(self, *arguments, table="jobs"):
        """The exit code and the document of an unattended setup."""
        done = self.relay.run("init", "--table", table, "--yes", "--json", *arguments)
        print(done.stdout, done.stderr)
        return done.returncode, json.loads(done.stdout)

    def dialogue(self, *arguments, table="jobs"):
        """The setup at a terminal, waiting for its first answer."""
        return self.stack.enter_context(self.relay.terminal("init", "--table", table, *arguments))

    def settings(self, name="jobs"):
        return tomllib.loads(self.file.read_text())["adopt"][name]

    def findings(self):
        document = json.loads(self.relay.run("doctor", "--json").stdout)
        return {finding["code"]: finding for finding in (*document["findings"], *document["advice"])}

    def installed(self, table="jobs"):
        """The table's triggers, and whether each index of ours is valid."""
        return self.sql(f"""
            select array(select tgname::text from pg_trigger where tgrelid = '{table}'::regclass),
                   array(select indisvalid from pg_index
                          where indrelid = '{table}'::regclass and indexrelid::regclass::text ~ 'relay_poll')
        """)[0]


@contextmanager
def running(relay, *arguments, **env):
    process = relay.start(*arguments, **env)
    try:
        yield process
    finally:
        process.terminate()
        print(*process.communicate(timeout=60))


def health(port, path="readyz"):
    with suppress(requests.ConnectionError):
        response = requests.get(f"http://127.0.0.1:{port}/{path}", timeout=20)
        return None if "starting" in response.text else response.status_code


@pytest.fixture
def new_team(database_url, tmp_path):
    with ExitStack() as stack:
        yield Team(database_url, tmp_path, stack)


@pytest.fixture
def team(relay_database_url, tmp_path):
    """One that has the schema already, which saves its migration. Its bridges wait for no old reader."""
    with ExitStack() as stack:
        team = Team(relay_database_url, tmp_path, stack)
        team.sql(SKIP_TAKEOVERS)
        yield team


@pytest.fixture(scope="module")
def real_sidekiq():
    """The URL of a running Sidekiq, which uses Redis database 1."""
    with run_redis("redis:7.0") as server:
        url = re.sub(r"(/0)?$", "/1", server.url, count=1)
        with sidekiq_at("8.1", url) as sidekiq, sidekiq.running(["default", "critical"]):
            yield url


@pytest.fixture
def notes(real_sidekiq):
    """Returns the arguments of the jobs that Sidekiq has run."""
    with redis.Redis.from_url(real_sidekiq) as client:
        client.delete("notes")
        wait_until(lambda: client.scard("processes"), timeout=60)
        yield lambda: sorted(json.loads(note)["args"] for note in client.lrange("notes", 0, -1))


@pytest.fixture
def sidekiq(redis_url, redis_client):
    return "--sidekiq", redis_url, *SINK_OPTIONS


@pytest.fixture
def config(redis_url, redis_client):
    return f'[sinks.jobs]\ntype = "sidekiq"\nurl = "{redis_url}"\n{SINK_LINES}{ADOPTION.format("jobs")}'


@pytest.fixture
def volume(tmp_path):
    """A container's empty volume: a folder on a mounted file system."""
    if not os.path.ismount("/dev/shm"):
        # Without such a file system, as on macOS, an existing file shows that the folder is kept.
        (tmp_path / "relay.toml").touch()
        yield tmp_path
        return
    with tempfile.TemporaryDirectory(dir="/dev/shm") as folder:
        yield Path(folder)


@pytest.fixture
def container(team, volume, redis_url, redis_client):
    """Runs a command with a container's variables and its volume."""
    team.sql(JOBS + ADD_JOBS)

    def run(command, **variables):
        variables = {"TABLE": "jobs", "SIDEKIQ": redis_url, "SEND": JOB_OPTIONS, **variables}
        env = {f"OUTBOX_RELAY_{name}": value for name, value in variables.items()}
        return team.relay.run(*command.split(), RELAY_CONFIG=f'"{volume}/relay.toml"', **env)

    run.volume = volume
    return run
