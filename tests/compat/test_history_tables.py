"""An upgrade keeps the daily tables of a history, although it changes how their names are derived."""

from tests.compat.deployment import Deployment
from tests.compat.releases import TREE, side_by_side

TODAY = "(now() at time zone 'UTC')::date"
SINK = "a_sink_whose_name_is_longer_than_the_part_in_a_tables_name"
DAILY_TABLES = """
select count(*), count(to_regclass('relay.' || overlay(c.relname::text placing 'job_ids' from 1)))
  from pg_inherits i join pg_class c on c.oid = i.inhrelid
 where i.inhparent = 'relay.history_batches'::regclass
"""


@side_by_side
def test_relays_of_both_releases_fill_and_keep_the_daily_tables(release, database_url, tmp_path):
    deployment = Deployment(release, database_url, tmp_path)
    deployment.configure({SINK: {"type": "file", "history": "7d"}})
    deployment.must(release, "migrate")
    deployment.must(release, "apply")
    make_tables = f"select relay.make_history_table('{SINK}', {TODAY} + n) from generate_series(0, 1) n"
    deployment.sql(make_tables)

    def deliver(version):
        deployment.sql(f"select relay.publish('{SINK}.made', '1')")
        deployment.must(version, "run", "--drain")

    deliver(release)
    tables = deployment.sql(DAILY_TABLES)
    deployment.must(TREE, "migrate")
    assert deployment.sql("select is_uncompiled from relay.restored") == [(False,)]
    deliver(release)
    deliver(TREE)
    deployment.sql(f"select relay.keep_history(); {make_tables}")
    assert deployment.sql(DAILY_TABLES) == tables
    assert deployment.sql(
        "select count(*), count(*) filter (where tableoid = 'relay.history_batches'::regclass)"
        " from relay.history_batches"
    ) == [(3, 0)]
