"""Managed PostgreSQL gives no superuser, and some services no right to create roles."""

from __future__ import annotations

import psycopg
import pytest

from tests.harness.command import SINKS, Command
from tests.servers.postgres import new_cluster


@pytest.mark.long
@pytest.mark.parametrize(("attribute", "group_roles"), [("createrole", 5), ("nocreaterole", 0)])
def test_owner_migrates_and_delivers(tmp_path, attribute, group_roles):
    with new_cluster() as cluster, cluster.run(), psycopg.connect(cluster.url(), autocommit=True) as admin:
        admin.execute(f"create role owner login {attribute}")
        admin.execute("create database shop owner owner")
        relay = Command(cluster.url("shop", "owner"), tmp_path)
        relay.configure(SINKS)
        for command in (["migrate"], ["apply"], ["publish", "order.created", "{}"], ["run", "--drain"]):
            relay(*command)
        with psycopg.connect(relay.url) as conn:
            assert conn.execute("select count(*) from relay.outbox").fetchone() == (0,)
            assert conn.execute("select count(*) from relay.dead").fetchone() == (0,)
        assert admin.execute("select count(*) from pg_roles where rolname ^@ 'relay_'").fetchone() == (group_roles,)
        codes = relay.run("doctor", "--json").stdout
        assert ("relay_is_owner" in codes, "roles_missing" in codes) == (True, not group_roles)
