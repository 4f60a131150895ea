"""`database.aws_iam_region`, against a TLS proxy for PostgreSQL that checks each connection's token as RDS does."""

from __future__ import annotations

import time
from contextlib import closing

import pytest
from psycopg.conninfo import conninfo_to_dict

from relay.config import rds_iam
from relay.config.load import load
from relay.dashboard.site import Site
from relay.database.connection import Database
from relay.errors import ActionRequired, DatabaseUnavailable
from relay.watchdog.loop import new_watchdog
from tests.servers import aws_iam
from tests.servers.base import wait_until


@pytest.fixture
def use_key(monkeypatch, tmp_path):
    def use(key):
        for name, value in aws_iam.environment(tmp_path, key).items():
            monkeypatch.setenv(name, value)

    rds_iam._signer.cache_clear()
    use("FIRSTKEY")
    return use


@pytest.fixture
def iam(use_key):
    return aws_iam.Iam()


@pytest.fixture
def rds(iam, relay_database_url, tmp_path):
    with aws_iam.Rds(iam, relay_database_url, tmp_path) as rds:
        yield rds


def settings(url, **more):
    return load(None, {"RELAY_DATABASE_URL": url, "RELAY_DATABASE_AWS_IAM_REGION": aws_iam.REGION, **more})


def connect(url):
    with closing(Database(url, brief=True)) as database:
        assert database.query("select 1") == [(1,)]


@pytest.mark.long
def test_relay_and_commands_sign_a_token_for_each_connection(outbox, rds, iam):
    outbox.configure(database={"url": rds.url(), "aws_iam_region": aws_iam.REGION}, lease="30s")
    assert outbox.run_relay("status").returncode == 0
    with outbox.relay() as relay:
        wait_until(lambda: any("listen" in name for name in rds.applications))
        newest = max(token["X-Amz-Date"] for token in iam.accepted)
        wait_until(lambda: time.strftime("%Y%m%dT%H%M%SZ", time.gmtime()) > newest)
        rds.applications.clear()
        before = len(iam.accepted)
        assert outbox.end_sessions() >= 2
        outbox.insert()
        outbox.wait_until_empty()
        wait_until(lambda: any("listen" in name for name in rds.applications))
        assert "X-Amz" not in relay.server.log.read_text()
    assert all(token["X-Amz-Date"] > newest for token in iam.accepted[before:])
    assert iam.refused == []


def test_every_configured_url_gets_a_token(rds, iam):
    names = ("DATABASE_LISTEN_URL", "WATCHDOG_URL", "DASHBOARD_URL", "DASHBOARD_OPERATOR_URL")
    lists = {f"RELAY_{name}_STANDBYS": f'["{rds.url()}"]' for name in ("DATABASE", "WATCHDOG")}
    loaded = settings(rds.url(), **{f"RELAY_{name}": rds.url() for name in names}, **lists)
    site = Site(loaded, loaded.dashboard)
    for url in (
        loaded.database_url(listen=True),
        *loaded.standby_urls().values(),
        site._url("url"),
        site._url("operator_url"),
    ):
        connect(url)
    assert len(iam.accepted) == 4
    with closing(new_watchdog(loaded, loaded.watchdog)) as watchdog:
        (failure,) = watchdog.check().failures.values()
    assert "not in recovery" in failure  # It logged in, and found that this "standby" is the primary.
    assert (len(iam.accepted), iam.refused) == (6, [])


def test_old_token_and_wrong_key_are_refused_and_rotated_keys_are_used(rds, iam, use_key, monkeypatch):
    monkeypatch.setattr(rds_iam, "RELOAD_S", 0)
    url = settings(rds.url()).database_url
    use_key("SECONDKEY")
    connect(url)
    assert iam.accepted[0]["X-Amz-Credential"].startswith("SECONDKEY/")
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "wrong")
    with pytest.raises(DatabaseUnavailable, match="PAM authentication failed"):
        connect(url)
    use_key("FIRSTKEY")
    iam.lifetime_s = 0
    with pytest.raises(DatabaseUnavailable, match="PAM authentication failed"):
        connect(url)
    assert iam.refused == ["wrong signature", "expired"]


def test_missing_credentials_are_an_outage(rds, use_key):
    url = settings(rds.url()).database_url
    use_key(None)
    with pytest.raises(DatabaseUnavailable, match=r"no IAM token.*Unable to locate credentials"):
        connect(url)
    use_key("FIRSTKEY")
    connect(url)


def test_rds_proxy_is_detected_as_a_pooler(rds):
    rds.refuses_options = True
    with closing(Database(settings(rds.url()).database_url)) as database:
        assert (database.query("select 1"), database.pooled) == ([(1,)], True)


def test_password_and_sslmode_of_the_url_are_kept(use_key):
    assert settings("postgresql://me:own@127.0.0.1/db").database_url() == "postgresql://me:own@127.0.0.1/db"
    modes = {"": "require", "sslmode=verify-full": "verify-full"}
    for given, expected in modes.items():
        found = conninfo_to_dict(settings(f"host=127.0.0.1 user=me {given}").database_url())
        assert (found["sslmode"], found["password"].partition("?")[0]) == (expected, "127.0.0.1:5432/")


@pytest.mark.parametrize("url", ["host=127.0.0.1", "user=me", "host=127.0.0.1,127.0.0.2 user=me", "host=/tmp user=me"])
def test_token_needs_one_host_and_a_user(use_key, monkeypatch, url):
    for name in ("PGHOST", "PGUSER"):
        monkeypatch.delenv(name, raising=False)
    with pytest.raises(ActionRequired, match="one host and a user"):
        settings(url).database_url()
