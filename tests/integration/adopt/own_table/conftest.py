"""An application with a jobs table, whose roles have only what the plan grants."""

import tomllib
from contextlib import ExitStack, closing
from uuid import uuid4

import psycopg
import pytest
from psycopg.conninfo import make_conninfo

from relay.adopt.testing.mover import SteppedMover
from relay.config.load import load
from relay.database.connection import Database
from tests.harness.command import Command

SINK = '[sinks.main]\ntype = "memory"\n'


class Shop:
    """`owner` owns the tables, `app` writes and runs jobs, and `relay` is a member of relay_worker."""

    def __init__(self, url, folder, stack):
        self.url, self.folder, self.stack = url, folder, stack
        self.conn = stack.enter_context(psycopg.connect(url, autocommit=True))
        self.roles = {name: f"{name}_{uuid4().hex[:12]}" for name in ("app", "mover")}
        for role in self.roles.values():
            self.sql(f"create role {role} login password 'x'")
            stack.callback(self.sql, f"drop owned by {role}; drop role {role}")
        self.sql(f"grant relay_worker to {self.roles['mover']}")
        self.owner, self.relay = Command(url, folder), Command(self.url_of("mover"), folder)
        self.owner.configure(SINK)
        self.app = self.connect(autocommit=True)
        self.name = "jobs"

    def url_of(self, role):
        return make_conninfo(self.url, user=self.roles[role], password="x")

    def connect(self, **keys):
        return self.stack.enter_context(closing(psycopg.connect(self.url_of("app"), **keys)))

    def sql(self, text):
        cursor = self.conn.execute(text.encode())
        return cursor.fetchall() if cursor.description else None

    def value(self, text):
        return self.sql(text)[0][0]

    def create(self, text, rights="all"):
        self.sql(text)
        for (schema,) in self.sql("select nspname from pg_namespace where nspname !~ '^(pg_|inform|relay)'"):
            self.sql(
                f"grant usage on schema {schema} to {self.roles['app']};"
                f"grant {rights} on all tables in schema {schema} to {self.roles['app']};"
                f"grant usage on all sequences in schema {schema} to {self.roles['app']}"
            )

    def plan(self, *arguments):
        """The only plan, and the keys of its adoption."""
        (plan,) = self.owner.json("adopt", "plan", *arguments)["plans"]
        return plan, tomllib.loads(plan["configuration"]).get("adopt", {}).get(plan["name"])

    def describe(self, keys, table="jobs", head_start="1h"):
        """Configure the adoption by hand. Sent rows are deleted, unless the keys have `done`."""
        if "done" not in tomllib.loads(keys):
            keys += '\ndone = "delete"'
        section = f'[adopt.jobs]\nlibrary = "table"\ntable = "{table}"\nsink = "main"\nshared_rate = 0\n{keys}\n'
        gates = 'gates = { verified = "0s", quiet = "0s", deployed = false }'
        self.owner.configure(f'{SINK}{section}[cutover.jobs]\nhead_start = "{head_start}"\n{gates}\n')

    def start(self, share):
        """Run the plan's statements, and start the cut-over as the relay's role. Returns what `set` warns of."""
        self.sql(self.owner("adopt", "plan", "--sql"))
        self.owner("apply")
        self.relay("cutover", "start", self.name)
        done = self.relay.run("cutover", "set", self.name, str(share))
        assert done.returncode == 0, done.stderr
        return done.stderr

    def mover(self):
        """One that has had a round, so that its head start has begun. Closing `mover.database` is a relay's death."""
        settings = load(self.folder / "relay.toml", {"RELAY_DATABASE_URL": self.url})
        database = self.stack.enter_context(closing(Database(self.url_of("mover"), brief=True)))
        mover = SteppedMover(settings.adopt[self.name], database, wait=lambda _: True, sink=settings.sinks["main"])
        mover.database = database
        drain(mover)
        return mover

    def messages(self, columns="headers ->> 'native_id'"):
        rows = self.sql(f"select {columns} from relay.outbox order by id")
        return [row[0] if len(row) == 1 else row for row in rows]


def drain(mover):
    while True:
        mover.round()
        assert mover.trouble is None
        if mover.idle:
            return


@pytest.fixture
def shop(relay_database_url, tmp_path):
    with ExitStack() as stack:
        yield Shop(relay_database_url, tmp_path, stack)
