"""A named service in a database that a team with an earlier release also uses."""

from dataclasses import replace

import pytest
from psycopg.conninfo import conninfo_to_dict

from tests.compat.deployment import copies, deploy, in_stream
from tests.compat.releases import TREE, before_services
from tests.harness.facts import Facts
from tests.harness.temporary_roles import role
from tests.servers.base import wait_until

CONFIGURATION = """
select array(select s::text from relay.sinks s order by 1), array(select r::text from relay.routes r order by 1),
       array(select name from relay.schedules)
"""


@before_services
def test_teams_upgrade_at_different_times(release, database_url, tmp_path, redis_url, redis_client):
    if release.schema == 2:
        pytest.skip("its commands do not start on a later schema")

    def stream(name, **keys):
        return {name: {"type": "redis-stream", "url": redis_url, "stream": name, **keys}}

    def deliver(name):
        shop.sql("insert into relay.outbox (kind, payload) values ('shop.sold', %s)", f'["{name}"]')
        wait_until(lambda: name in copies(in_stream(redis_client, "shop")), timeout=60)

    shop = deploy(release, database_url, tmp_path, stream("shop"))
    (tmp_path / "billing").mkdir()
    billing = replace(shop, folder=tmp_path / "billing")
    billing.configure(stream("billing"), service="billing")
    with shop.relay(release):
        deliver("before")
        wait_until(lambda: shop.count("relays"))
        for command in (["apply", "--setup", "--yes"], ["run", "--setup", "--drain"]):
            refused = billing.run(TREE, *command)
            assert (refused.returncode, refused.stderr) == (1, Facts("older release ... upgrade"))
        deliver("after the migration")
        shop.configure(stream("shop", max_attempts=3))
        shop.must(release, "apply")
    wait_until(lambda: not shop.count("live_relays"), timeout=60)

    billing.must(TREE, "apply")
    before = shop.sql(CONFIGURATION)
    for sinks in (stream("shop"), stream("shop", max_attempts=5) | stream("billing")):
        shop.configure(sinks)
        refused = shop.run(release, "apply", "--yes")
        assert (refused.returncode, refused.stderr) == (1, Facts("1.23 ... upgrade"))
        assert shop.sql(CONFIGURATION) == before

    shop.configure(stream("shop", max_attempts=3))
    with shop.relay(release):
        deliver("after a rollback")
        billing.configure(stream("billing", max_attempts=3), service="billing")
        billing.must(TREE, "apply")
    assert shop.must(TREE, "apply").stdout == "no difference\n"


@before_services
def test_an_earlier_apply_changes_no_kind_of_row(release, database_url, tmp_path):
    if release.schema < 43:
        pytest.skip("it lacks an option that the chart uses")
    sinks = {"shop": {"type": "file"}}
    shop = deploy(release, database_url, tmp_path, sinks)
    (tmp_path / "billing").mkdir()
    billing = replace(shop, folder=tmp_path / "billing")
    beat = {"beat": {"cron": "@yearly", "kind": "shop.beat"}}
    billing.configure({"billing": {"type": "file"}}, service="billing", routes=[], schedules=beat)
    billing.must(TREE, "apply", "--setup")
    before = shop.sql(CONFIGURATION)
    both = sinks | {"billing": {"type": "file"}}
    own_route = [{"kind": "shop.*", "sink": "shop"}]
    for configured_sinks, sections in (
        (sinks, {"schedules": beat}),
        (both, {"schedules": beat}),
        (both, {"schedules": beat, "routes": []}),
        (both, {"routes": own_route}),
    ):
        shop.configure(configured_sinks, **sections)
        refused = shop.run(release, "apply", "--yes", "--keep-history", "--drain", "1s")
        assert (refused.returncode, refused.stderr, shop.sql(CONFIGURATION)) == (1, Facts("upgrade"), before)


@before_services
def test_an_earlier_relay_gets_no_message_of_a_named_service(release, database_url, tmp_path, redis_url, redis_client):
    if release.schema < 20:
        pytest.skip("it does not register its sinks")

    def stream(name, key):
        return {name: {"type": "redis-stream", "url": redis_url, "stream": key}}

    shop = deploy(release, database_url, tmp_path, stream("shop", "shop"))
    (tmp_path / "billing").mkdir()
    billing = replace(shop, folder=tmp_path / "billing")
    billing.configure(stream("jobs", "billing"), service="billing", routes=[])
    billing.must(TREE, "apply", "--setup")
    shop.sql("insert into relay.outbox (sink, kind, payload) values ('jobs', 'invoice.paid', '[]')")

    shop.configure(stream("shop", "shop") | stream("jobs", "shop"))
    with shop.relay(release) as relay:
        wait_until(lambda: relay.server.tail() == Facts("jobs ... belongs to ... billing ... upgrade"), timeout=60)
        assert not relay.ready()
    assert (redis_client.xlen("shop"), shop.count("outbox")) == (0, 1)

    feed = {"feed": {"library": "table", "table": "feed", "kind": "kind", "native_workers": "none"}}
    shop.configure(stream("shop", "shop") | stream("new", "new"))
    with shop.relay(release):
        wait_until(lambda: shop.count("live_relays"), timeout=60)
        shop.sql("insert into relay.source_tables (name, adoption) values ('public.feed', 'feed')")
        for sinks, sections in ((stream("shop", "shop"), {}), (stream("new", "new"), {}), ({}, {"adopt": feed})):
            billing.configure(sinks | stream("jobs", "billing"), service="billing", routes=[], **sections)
            refused = billing.run(TREE, "apply", "--yes", "--take-ownership")
            assert (refused.returncode, refused.stderr) == (1, Facts("older release ... upgrade"))
        billing.configure(stream("unused", "unused") | stream("jobs", "billing"), service="billing", routes=[])
        billing.must(TREE, "apply")


@before_services
@pytest.mark.parametrize(("name", "table"), [("jobs", "ours"), ("renamed", "theirs")], ids=["name", "table"])
def test_an_earlier_relay_runs_no_adoption_of_a_named_service(release, database_url, tmp_path, name, table):
    if release.schema < 47:
        pytest.skip("it may move rows before it has registered")

    def bridge(table_name, sink):
        keys = {"library": "table", "table": table_name, "kind": "kind", "body": "args", "native_workers": "none"}
        return keys | {"sink": sink}

    shop = deploy(release, database_url, tmp_path, {"shop": {"type": "file"}})
    for each_table in ("ours", "theirs"):
        shop.sql(f"create table {each_table} (id bigint primary key, kind text not null, args json not null)")
        shop.sql(f"insert into {each_table} values (1, 'Note', '[]')")
    (tmp_path / "billing").mkdir()
    billing = replace(shop, folder=tmp_path / "billing")
    billing.configure({"billing": {"type": "file"}}, service="billing", adopt={"jobs": bridge("theirs", "billing")})
    billing.must(TREE, "apply", "--setup")

    shop.configure({"shop": {"type": "file"}}, adopt={name: bridge(table, "shop")})
    with shop.relay(release) as relay:
        wait_until(lambda: relay.server.tail() == Facts(f"[adopt.{name}] belongs to ... billing"), timeout=60)
    assert shop.sql(f"select count(*) from {table}") == [(1,)]


@before_services
def test_an_earlier_relay_with_manual_grants_keeps_running(release, database_url, tmp_path):
    shop = deploy(release, database_url, tmp_path, {"shop": {"type": "file"}})
    if release.schema == 2:
        pytest.skip("its commands do not start on a later schema")
    with role(database_url, "shop_") as url:
        name = conninfo_to_dict(url)["user"]
        shop.sql(f"""
            grant usage on schema relay to {name};
            grant all on all tables in schema relay to {name};
            grant all on all sequences in schema relay to {name}""")
        shop.must(TREE, "migrate")
        shop.sql(f"grant execute on all functions in schema relay to {name}")
        with replace(shop, url=url).relay(release):
            wait_until(lambda: shop.count("live_relays"), timeout=60)
