"""The conditions under which tests and benchmarks run: all on one machine, or as in a cloud."""

import random
from contextlib import contextmanager
from dataclasses import dataclass, field

import pytest

from tests.servers.postgres import migrate, new_cluster, new_database
from tests.servers.proxy import FaultProxy


@dataclass(frozen=True)
class Profile:
    """Settings of PostgreSQL, the relay's round trips in seconds, and the least size of a payload."""

    name: str
    postgres: dict = field(default_factory=dict)
    database_s: float = 0.0
    broker_s: float = 0.0
    payload_bytes: int = 0

    def padded(self, json_text):
        """The same JSON value in `payload_bytes`. The white space is random, so that it does not compress away."""
        blanks = "".join(random.Random(json_text).choices(" \t\r\n", k=max(0, self.payload_bytes - len(json_text))))
        return json_text[0] + blanks + json_text[1:]

    def to_database(self, url):
        """A block with the URL by which a relay reaches this database."""
        return _at_distance(url, self.database_s)

    def to_broker(self, url):
        return _at_distance(url, self.broker_s)


@contextmanager
def _at_distance(url, round_trip_s):
    if not round_trip_s:
        yield url
        return
    with FaultProxy.before(url, round_trip_s) as proxy:
        yield proxy.url(url)


LOCAL = Profile("local")
CLOUD = Profile("cloud", {"fsync": "on", "commit_delay": 2000, "commit_siblings": 0}, 0.001, 0.02, 4096)
NETWORK = Profile("network", CLOUD.postgres, 0.001, 0.005)
"""A database and a broker in the relay's region."""


def add_option(parser):
    said = "commits of 2 ms, 1 ms to the database, 20 ms to the broker, and payloads of 4 kB"
    parser.add_argument("--cloud", dest="profile", action="store_const", const=CLOUD, default=LOCAL, help=said)


@pytest.fixture(scope="module")
def cloud_postgres():
    with new_cluster(in_memory=True) as cluster, cluster.run(**CLOUD.postgres):
        migrate(cluster.url("template1"))
        yield cluster.url()


@pytest.fixture
def cloud_database_url(cloud_postgres):
    """A database with the relay's schema, on a server of this machine whose commits take 2 ms."""
    with new_database(cloud_postgres) as url:
        yield url
