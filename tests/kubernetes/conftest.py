"""A control plane, a PostgreSQL that checks passwords, and a namespace to install the chart in."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from urllib.parse import quote
from uuid import uuid4

import psycopg
import pytest
from psycopg.sql import SQL, Identifier, Literal

from tests.kubernetes.helm import EVERYTHING, Helm
from tests.kubernetes.node import Node
from tests.kubernetes.pods import Processes
from tests.servers.base import LOCALHOST
from tests.servers.kubernetes import Cluster, run_cluster
from tests.servers.postgres import PostgresCluster, new_cluster
from tests.servers.redis import RedisServer, run_redis

PASSWORD = "p@ss/w:rd %41 $(POD_IP) ${HOME}"
"""With what a URL, Kubernetes and the relay's configuration would each take for syntax."""


@pytest.fixture(scope="session")
def everything() -> dict[tuple[str, str], Any]:
    """The objects of `everything.yaml`, by kind and name."""
    return Helm().render(EVERYTHING)


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with run_cluster() as running:
        yield running


@pytest.fixture(scope="module")
def guarded_postgres() -> Iterator[PostgresCluster]:
    """Every role but the superuser needs its password. The group roles exist, as the manual's set-up has it."""
    with new_cluster() as server:
        rules = f"host all postgres {LOCALHOST}/32 trust\nhost all all {LOCALHOST}/32 scram-sha-256\n"
        (server.data / "pg_hba.conf").write_text(rules)
        with server.run():
            with psycopg.connect(server.url(), autocommit=True) as connection:
                for group in ("writer", "worker", "viewer", "operator", "consumer"):
                    connection.execute(SQL("create role {}").format(Identifier(f"relay_{group}")))
            yield server


@dataclass(frozen=True)
class Namespace:
    """A namespace that admits only pods of the Pod Security Standard "restricted"."""

    name: str
    cluster: Cluster
    postgres: PostgresCluster

    def add_secret(self, name: str, **data: str) -> None:
        self.cluster(
            "POST", f"/api/v1/namespaces/{self.name}/secrets", {"metadata": {"name": name}, "stringData": data}
        )

    def add_database(self, name: str) -> dict[str, Any]:
        """Create an empty database, its roles and their Secret. Returns its entry of `databases`."""
        database = f"{self.name}-{name}"
        roles = {"owner": "", "relay": "in role relay_worker", "viewer": "in role relay_viewer"}
        with psycopg.connect(self.postgres.url(), autocommit=True) as connection:
            for role, groups in roles.items():
                create = SQL("create role {} login password {} {}")
                connection.execute(create.format(Identifier(f"{database}-{role}"), Literal(PASSWORD), SQL(groups)))
            owner = Identifier(f"{database}-owner")
            connection.execute(SQL("create database {} owner {}").format(Identifier(database), owner))
        whole = self.postgres.url(database, f"{database}-owner:{quote(PASSWORD, safe='')}")
        self.add_secret(name, ownerUrl=whole, password=PASSWORD)
        connections = {
            role: {"url": self.postgres.url(database, f"{database}-{role}"), "secret": name, "passwordKey": "password"}
            for role in ("relay", "viewer")
        }
        return {"name": name, "connections": {**connections, "owner": {"secret": name, "urlKey": "ownerUrl"}}}

    def connect(self, database: str) -> psycopg.Connection[Any]:
        """As the superuser."""
        return psycopg.connect(self.postgres.url(f"{self.name}-{database}"), autocommit=True)

    def sql(self, database: str, query: str, *parameters: Any) -> list[tuple[Any, ...]]:
        with self.connect(database) as connection:
            return connection.execute(query.encode(), parameters or None).fetchall()


@pytest.fixture
def namespace(cluster: Cluster, guarded_postgres: PostgresCluster) -> Namespace:
    name = f"test-{uuid4().hex[:8]}"
    labels = {f"pod-security.kubernetes.io/{mode}": "restricted" for mode in ("enforce", "warn")}
    cluster("POST", "/api/v1/namespaces", {"metadata": {"name": name, "labels": labels}})
    return Namespace(name, cluster, guarded_postgres)


@pytest.fixture
def redis() -> Iterator[RedisServer]:
    with run_redis() as server:
        yield server


@pytest.fixture
def node(namespace: Namespace, redis: RedisServer, tmp_path: Path) -> Iterator[Node]:
    node = Node(namespace.cluster, namespace.name, Processes(), tmp_path)
    with node.running():
        yield node
