"""The relay with a PostgreSQL server whose OpenSSL is in FIPS mode, and so refuses MD5."""

import shutil
from contextlib import ExitStack

import psycopg
import pytest

from tests.integration.adopt.bridge.conftest import ADD_JOBS, JOBS, SINK_OPTIONS, Team
from tests.servers.debian import debian_root, loaded
from tests.servers.packages import run_quietly
from tests.servers.postgres import new_cluster

pytestmark = pytest.mark.long

WITH_OPENSSL = 15
"""The version that comes from Debian. The wheel's servers have an MD5 of their own."""
OPENSSL_CONF = """
openssl_conf = init
.include {folder}/fipsmodule.cnf
[init]
providers = providers
alg_section = algorithms
[providers]
fips = fips_sect
base = base
[base]
activate = 1
[algorithms]
default_properties = fips=yes
"""


@pytest.fixture
def fips_url(monkeypatch):
    root = debian_root("trixie", "openssl-provider-fips", "openssl")
    with new_cluster(WITH_OPENSSL) as cluster, ExitStack() as stack:
        folder = cluster.data
        module = shutil.copy(next(root.rglob("fips.so")), folder)
        run_quietly(
            *loaded(root, "usr/bin/openssl"), "fipsinstall", "-module", module, "-out", folder / "fipsmodule.cnf"
        )
        (folder / "openssl.cnf").write_text(OPENSSL_CONF.format(folder=folder))
        with monkeypatch.context() as patch:
            patch.setenv("OPENSSL_CONF", str(folder / "openssl.cnf"))
            patch.setenv("OPENSSL_MODULES", str(folder))
            stack.enter_context(cluster.run())
        yield cluster.url()


def test_a_bridge_is_installed_delivers_and_erases(fips_url, tmp_path, redis_url, redis_client):
    with ExitStack() as stack:
        team = Team(fips_url, tmp_path, stack)
        with pytest.raises(psycopg.Error, match="MD5"):
            team.sql("select md5('')")
        team.sql(JOBS + ADD_JOBS)
        team.relay("migrate")
        assert (
            team.init("--sidekiq", redis_url, *SINK_OPTIONS, "--set=sink.history=1d", "--set=takeover_wait=0")[0] == 0
        )
        team.sql("select relay.make_history_table('jobs', (now() at time zone 'UTC')::date)")
        team.relay("run", "--drain")
        assert redis_client.llen("queue:default") == 20
        assert team.sql("select count(*) from only relay.history_batches") == [(0,)]

        team.sql("""insert into relay.outbox (sink, kind, key, payload) values ('jobs', 'Note', 'a', '[]');
                    update relay.outbox set last_error = 'failed'""")
        team.relay("erase", "--key", "a", "--yes")
        assert team.sql("select count(*) from relay.outbox") == [(0,)]
        assert "check_failed" not in team.findings()
