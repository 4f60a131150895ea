"""One database with its configuration and the plug-ins of a release. Any version of the product can run on it."""

import json
import os
import shutil
from collections import Counter
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from tests.compat.releases import Release
from tests.harness.json_lines import read_json_lines
from tests.harness.outbox import LONG_LEASE, Relay
from tests.servers import forked
from tests.servers.base import LOCALHOST, autocommit, free_port, port_open, run_server

PLUGINS = Path(__file__).parent / "plugins"
QUICK = {"lease": LONG_LEASE, "send_timeout": "10s", "backoff": {"base": "50ms", "max": "200ms"}}
"""Keys of every sink."""
SHORT_LEASE = {"lease": "4s", "send_timeout": "2s"}
"""Keys of a sink whose claims must expire after its relay is killed."""

REFUSE_SETTLES = """
create function public.refuse() returns trigger language plpgsql as $$ begin raise 'no settle'; end $$;
create trigger refuse before delete on relay.outbox for each row execute function public.refuse()
"""


def install_plugins(folder, schema):
    """Install the plug-ins that were written against a release into a folder; the variables that make them found."""
    shutil.copytree(PLUGINS, folder, dirs_exist_ok=True, ignore=shutil.ignore_patterns("__pycache__"))
    metadata = folder / "plugins-1.0.dist-info"
    metadata.mkdir(exist_ok=True)
    (metadata / "METADATA").write_text("Metadata-Version: 2.1\nName: plugins\nVersion: 1.0\n")
    libraries = "[outbox_relay.libraries]\ntodo = schema20:Todo\n" if schema >= 20 else ""
    module = f"schema{min(schema, 20)}"  # Later releases have the same contract.
    (metadata / "entry_points.txt").write_text(f"[outbox_relay.sinks]\nfile = {module}:Sink\n{libraries}")
    others = {name: value for name, value in os.environ.items() if not name.startswith("RELAY_")}
    path = os.pathsep.join(filter(None, [os.environ.get("PYTHONPATH"), str(folder)]))
    return {**others, "PYTHONPATH": path, "AWS_EC2_METADATA_DISABLED": "true"}


@dataclass
class Deployment:
    """`release`: the one whose plug-ins are installed."""

    release: Release
    url: str
    folder: Path

    def __post_init__(self):
        self.environment = install_plugins(self.folder / "plugins", self.release.schema)
        self.environment |= {"RELAY_DATABASE_URL": self.url, "RELAY_LOG__FORMAT": "json"}

    def configure(self, sinks, **sections):
        """A message goes to the sink whose name its kind begins with."""
        files = {"folder": str(self.folder)}
        whole = {name: QUICK | (files if keys["type"] == "file" else {}) | keys for name, keys in sinks.items()}
        routes = [{"kind": f"{name}.*", "sink": name} for name in sinks]
        lines = [f"{name} = {_toml(value)}\n" for name, value in {"sinks": whole, "routes": routes, **sections}.items()]
        (self.folder / "relay.toml").write_text("".join(lines))

    def run(self, version, *arguments, stdin=""):
        """A command of a version, however it ends."""
        argv = [version.python.with_name("relay"), *arguments]
        return forked.run(argv, cwd=self.folder, env=self.environment, input=stdin, timeout=100)

    def must(self, version, *arguments):
        done = self.run(version, *arguments)
        assert done.returncode == 0, f"relay {' '.join(arguments)}: {done.stderr}"
        return done

    @contextmanager
    def program(self, version, *arguments, ready):
        """A program of a version's environment, for the length of a `with` block."""
        argv = [version.python.with_name(arguments[0]), *arguments[1:]]
        with run_server(argv, ready=ready, env=self.environment, cwd=self.folder) as server:
            try:
                yield server
            except BaseException:
                print(f"{arguments[0]} of schema {version.schema} said:", server.tail(), sep="\n")
                raise

    @contextmanager
    def relay(self, version, *options):
        port = free_port()
        run = ("relay", "run", "--http", f"{LOCALHOST}:{port}", *options)
        with self.program(version, *run, ready=lambda: port_open(port)) as server:
            yield Relay(server, port)

    @contextmanager
    def refusing_settles(self):
        """Inside the block the broker gets messages, and they stay claimed."""
        self.sql(REFUSE_SETTLES)
        yield
        self.sql("drop function public.refuse cascade")

    def sql(self, text, *parameters):
        with autocommit(self.url) as conn:
            cursor = conn.execute(text.encode(), parameters or None)
            return cursor.fetchall() if cursor.description is not None else []

    def count(self, table, where="true"):
        return self.sql(f"select count(*) from relay.{table} where {where}")[0][0]

    def in_file(self, sink):
        """What a sink of type `file` has delivered, in order."""
        return read_json_lines(self.folder / f"{sink}.jsonl")


def copies(payloads):
    """The number of copies of each message. Every payload of these tests is a list that begins with a name."""
    return Counter(json.loads(payload)[0] for payload in payloads)


def in_stream(client, name):
    return [fields.get(b"payload") or fields[b"body"] for _, fields in client.xrange(name)]


def _toml(value):
    if isinstance(value, dict):
        return "{ " + ", ".join(f"{json.dumps(key)} = {_toml(item)}" for key, item in value.items()) + " }"
    if isinstance(value, list):
        return "[" + ", ".join(map(_toml, value)) + "]"
    return json.dumps(value)


def deploy(release, url, folder, sinks):
    deployment = Deployment(release, url, folder)
    deployment.configure(sinks)
    deployment.must(release, "migrate")
    deployment.must(release, "apply")
    return deployment
