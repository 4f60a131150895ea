"""A cut-over of a table of your own that an earlier release has started goes on."""

import pytest

from tests.compat.deployment import Deployment
from tests.compat.releases import TREE
from tests.servers.base import wait_until

TABLE = """
create table jobs (id bigserial primary key, kind text not null default 'file.made', payload jsonb not null,
account text,
                   status text not null default 'new', run_at timestamp not null default (now() at time zone 'UTC'),
                   tries int not null default 0, locked_until timestamptz, finished_at timestamptz, note text)
"""
KEYS = {
    "library": "table", "table": "jobs", "sink": "file", "kind": "kind", "key": "account", "run_at": "run_at",
    "time_zone": "UTC", "attempts": "tries", "state": "status", "waiting": ["new", "retry"], "running": ["busy"],
    "empty": ["finished_at"], "locked_until": "locked_until", "order": ["-tries", "run_at", "id"], "scheduled": "now",
    "done": {"status": "done", "finished_at": "now()"},
}  # fmt: skip
ADD = """
insert into jobs (payload, run_at)
select jsonb_build_array(n::text), now() at time zone 'UTC' + interval '1 day' * (n %% 2) from
generate_series(%s::int, %s) n
"""
TRIGGER = "select oid, prosrc from pg_proc where proname = 'relay_head_start_jobs'"


def test_it_keeps_its_share_its_head_start_and_its_rollback(release, database_url, tmp_path):
    if release.schema < 35:
        pytest.skip("this release has no cut-overs, or another trigger")
    deployment = Deployment(release, database_url, tmp_path)
    deployment.sql(TABLE)
    deployment.sql(ADD, 1, 100)
    deployment.configure({"file": {"type": "file"}}, adopt={"jobs": KEYS}, cutover={"jobs": {}})
    for command in ("migrate", "apply", "cutover start jobs", "cutover set jobs 50", "run --drain"):
        deployment.must(release, *command.split())
    trigger = deployment.sql(TRIGGER)
    scheduled = deployment.sql("select headers ->> 'native_id' from relay.outbox order by 1")
    assert (len(trigger), len(scheduled) > 10, 30 < deployment.count("ledger") + len(scheduled) < 70) == (1, True, True)

    deployment.must(TREE, "migrate")
    delivered = deployment.count("ledger")
    with deployment.relay(TREE):
        wait_until(lambda: deployment.count("head_starts", "ends[1] > now()"), what="a head start")
        deployment.sql(ADD, 101, 200)
        wait_until(lambda: deployment.count("ledger") > delivered + 10, what="deliveries with the release's trigger")
    assert deployment.sql(TRIGGER) == trigger, "a relay replaces no trigger"
    assert "head start" not in deployment.must(TREE, "cutover", "set", "jobs", "50").stderr
    for command in ("run --drain", "verify jobs", "cutover rollback jobs --yes", "cutover set jobs 50", "run --drain"):
        deployment.must(TREE, *command.split())
    again = deployment.sql("select headers ->> 'native_id' from relay.outbox order by 1")
    assert set(scheduled) <= set(again), "the scheduled jobs have returned, and have moved again"
    sent = deployment.in_file("file")
    assert len(sent) == deployment.sql("select count(*) from jobs where status = 'done' and id % 2 = 0")[0][0]
