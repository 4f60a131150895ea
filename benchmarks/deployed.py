"""A database and a running relay of any release, for benchmarks that compare releases or use a profile."""

import json
import os
import tempfile
from contextlib import contextmanager
from pathlib import Path

from benchmarks.stage import SERVER
from tests.compat.releases import PREVIOUS, RELEASES, TREE
from tests.crash.brokers import section
from tests.servers.base import autocommit, run_server
from tests.servers.packages import run_quietly
from tests.servers.postgres import DEFAULT_VERSION, new_cluster, new_database
from tests.servers.profile import LOCAL

ROOT = Path(__file__).parents[1]


def add_release_option(parser):
    text = "the release to compare with, by its schema version or as in 1.24.3 (default: the last release)"
    parser.add_argument("--release", type=release_name, choices=RELEASES, default=PREVIOUS, help=text)


def release_name(text):
    return int(text) if text.isdigit() else text


@contextmanager
def server(profile=LOCAL, version=DEFAULT_VERSION):
    """The URL of a new PostgreSQL."""
    with new_cluster(version) as cluster, cluster.run(**SERVER | profile.postgres):
        yield cluster.url()


def cpu_seconds(pid):
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def sql(url, text):
    with autocommit(url) as conn:
        cursor = conn.execute(text.encode())
        return [] if cursor.description is None else cursor.fetchall()


@contextmanager
def deployed(postgres, sinks, profile=LOCAL, release=TREE, adopt=None, prepare=lambda _: None):
    """The URL of a new database, whose relay listens for these sinks. Each gets the messages of its name.

    `adopt` has the relay's adoptions by name, and `prepare(url)` creates their tables.
    """
    with new_database(postgres) as url, tempfile.TemporaryDirectory() as folder, profile.to_database(url) as far:
        file = Path(folder) / "relay.toml"
        routes = "".join(f'[[routes]]\nkind = "{name}"\nsink = "{name}"\n' for name in sinks)
        file.write_text("".join(section(name, **keys) for name, keys in sinks.items()) + routes)
        relay = [release.python.with_name("relay"), "--config", file]
        environment = {"RELAY_DATABASE_URL": far, "PYTHONPATH": str(ROOT / "benchmarks" / "handlers")}
        environment |= {"RELAY_ADOPT": json.dumps(adopt)} if adopt else {}
        run_quietly(*relay, "migrate", **environment)
        prepare(url)
        run_quietly(*relay, "apply", **environment)
        listens = "select from relay.relays where idle_until > now()"
        with run_server([*relay, "run"], ready=lambda: bool(sql(url, listens)), env=environment, cwd=Path(folder)):
            yield url
