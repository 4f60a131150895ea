"""Teams that each have a folder with a relay.toml, and one database."""

import json
import tomllib
from contextlib import ExitStack, contextmanager

import pytest

from tests.harness.command import Command
from tests.integration.adopt.bridge.conftest import notes, real_sidekiq, running, volume  # noqa: F401
from tests.servers.base import autocommit, wait_until

ROLLOUT_IS_OVER = """
update relay.configurations set replaced_at = replaced_at - interval '11 minutes';
update relay.audit set at = at - interval '11 minutes'
"""
CONFIGURATION = """
select array(select s::text from relay.sinks s order by 1), array(select r::text from relay.routes r order by 1),
       array(select concat_ws(' ', name, cron, service) from relay.schedules order by 1),
       array(select o::text from relay.adoption_owners o order by 1)
"""
JOBS = """
create table {0} (id bigserial primary key, job_class text not null, args jsonb not null,
                  run_at timestamptz not null default now(), finished_at timestamptz);
"""
ADD_JOBS = "insert into {0} (job_class, args) select 'Note', jsonb_build_array(n) from generate_series({1}, {2}) n"


def sink(name, *kinds, **keys):
    """A sink's section, which is of the type `memory` by default, and a route for each kind."""
    settings = "".join(f"{key} = {json.dumps(value)}\n" for key, value in ({"type": "memory"} | keys).items())
    routes = "".join(f'[[routes]]\nkind = "{kind}"\nsink = "{name}"\n' for kind in kinds)
    return f"[sinks.{name}]\n{settings}{routes}"


def schedule(name):
    return f'[schedules.{name}]\ncron = "0 0 1 1 *"\nkind = "{name}"\n'


def adoption(name, table, sink_name, *, is_bridge=True):
    schema, _, table = table.rpartition(".")
    end = 'native_workers = "none"\ntakeover_wait = 0' if is_bridge else f"[cutover.{name}]\nauto_start = true"
    return f"""[adopt.{name}]
library = "table"
schema = "{schema or "public"}"
table = "{table}"
sink = "{sink_name}"
kind = "job_class"
body = "args"
run_at = "run_at"
empty = ["finished_at"]
done = {{ finished_at = "now()" }}
{end}
"""


class Team:
    def __init__(self, shared, service, folder):
        self.shared = shared
        self.service = service
        self.file = folder / "relay.toml"
        self.relay = Command(shared.url, folder)

    def write(self, *sections):
        self.relay.configure((f'service = "{self.service}"\n' if self.service else "") + "".join(sections))
        return self

    def settings(self):
        return tomllib.loads(self.file.read_text())

    def deploy(self, *options):
        self.relay("apply", "--setup", "--yes", *options)
        return self

    def refusal(self, *options, **variables):
        """The error of a deployment, which must fail and change nothing."""
        before = self.shared.sql(CONFIGURATION)
        done = self.relay.run("apply", "--yes", *options, **variables)
        assert (done.returncode, self.shared.sql(CONFIGURATION)) == (1, before), done.stderr
        return done.stderr

    def problems(self, *options, **variables):
        """What `status --check` reports; empty if it passes."""
        done = self.relay.run("status", "--check", *options, **variables)
        assert done.returncode in (0, 3), done.stderr
        return done.stderr if done.returncode else ""

    def findings(self):
        document = json.loads(self.relay.run("doctor", "--json").stdout)
        return {finding["code"]: finding for finding in (*document["findings"], *document["advice"])}

    @contextmanager
    def running(self, *options):
        """A relay that has registered itself and compared its configuration."""
        registered = "select from relay.live_relays where worker like '%:{}:%' and sinks::text like '%\"drift\": {{%'"
        with running(self.relay, "run", *options) as process:
            wait_until(lambda: self.shared.sql(registered.format(process.pid)), timeout=60)
            yield process


class SharedDatabase:
    def __init__(self, url, folder, stack):
        self.url = url
        self.folder = folder
        self.stack = stack
        self.conn = stack.enter_context(autocommit(url))

    def team(self, service=None):
        folder = self.folder / f"team{len(list(self.folder.iterdir()))}"
        folder.mkdir()
        return Team(self, service, folder)

    def sql(self, text):
        cursor = self.conn.execute(text.encode())
        return cursor.fetchall() if cursor.description is not None else None

    def owners(self, table="sinks"):
        return dict(self.sql(f"select name, service from relay.{table}"))

    def publish(self, kind, count=1):
        self.sql(f"insert into relay.outbox (kind, payload) select '{kind}', '[]' from generate_series(1, {count})")

    def pending(self):
        return dict(self.sql("select sink, count(*) from relay.outbox group by 1"))


@pytest.fixture
def shared(relay_database_url, tmp_path):
    with ExitStack() as stack:
        yield SharedDatabase(relay_database_url, tmp_path, stack)


@pytest.fixture(params=[("shop", "billing"), (None, "billing"), ("shop", None)], ids=["named", "first", "second"])
def teams(request, shared):
    """Two teams, of which either may have no service name."""
    return [shared.team(service) for service in request.param]
