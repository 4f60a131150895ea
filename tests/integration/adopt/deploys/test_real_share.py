"""`cutover status` says when the real share is far from the one that is set, and why."""

import pytest

from relay.adopt.cutover.samples import add_sample
from tests.harness.facts import Facts
from tests.integration.adopt.deploys.application import KEPT
from tests.servers.base import wait_until

long = pytest.mark.long


def work(app, jobs=300):
    """Insert jobs beside a native worker that is always faster than the relay."""
    inserted = "select pg_stat_get_tuples_inserted('jobs'::regclass)"
    before = app.value(inserted)
    app.add(jobs)
    app.shop.app.execute("update jobs set status = 'done' where status = 'new' and run_at <= now()")
    app.mover.round()
    app.mover.round()
    while app.mover.has_delayed_jobs:
        app.mover.round()
    app.shop.app.execute("select pg_stat_force_next_flush()")
    wait_until(lambda: app.value(inserted) >= before + jobs)


def report_relay(app):
    """The mover here belongs to no process that would register itself."""
    report = '{"jobs": {"table": "public.jobs", "waits": null}}'
    app.sql(f"insert into relay.relays (worker, adoptions) values ('test', '{report}')")


def test_a_share_that_falls_after_a_long_good_time_is_named_with_its_cause(app):
    app.begin("reservation", KEPT, share=50)
    report_relay(app)
    work(app, 700)
    assert app.status()["share_gap"] is None
    add_sample(app.mover.database, app.mover.adoption)
    for table, column in (
        ("cutovers", "changed_at"),
        ("cutover_log", "at"),
        ("moves", "at"),
        ("cutover_samples", "at"),
    ):
        app.sql(f"update relay.{table} set {column} = {column} - interval '11 min'")
    app.migrate("alter table jobs add later text")
    work(app, 200)
    status = app.status()
    assert status["measured_share"] > 30
    assert (status["share_gap"]["measured"], status["share_gap"]["code"]) == (0, "cutover_trigger_unfit")
    assert app.relay("cutover", "status", "jobs") == Facts("0 % ... 50 % ... later")


@pytest.mark.parametrize(
    ("cause", "code"),
    [
        ("drop function relay_head_start_jobs cascade", "no_trigger"),
        pytest.param("revoke usage on schema relay from {app}", "no_grants", marks=long),
        pytest.param("delete from relay.relays; delete from relay.head_starts", "stopped", marks=long),
        pytest.param(
            "update relay.sinks set paused_at = now(), paused_reason = 'why'; delete from relay.head_starts",
            "stopped",
            marks=long,
        ),
    ],
)
def test_a_low_share_has_its_likely_reason_and_fails_no_check(app, cause, code):
    app.begin("delay", KEPT, share=50)
    report_relay(app)
    app.migrate(cause)
    work(app)
    gap = app.status()["share_gap"]
    assert (gap["measured"], gap["jobs"], gap["code"]) == (0, 300, code)
    assert app.check() == ""


@long
@pytest.mark.parametrize("is_moved", [False, True])
def test_one_key_gives_all_or_nothing(app, is_moved):
    app.begin("delay", KEPT + 'key = "kind"\n')
    bucket = app.value("select relay.bucket_of('a', null, null)")
    app.shop.owner("cutover", "set", "jobs", str(bucket + is_moved))
    app.sql("delete from relay.head_starts")
    app.restart_relay()
    report_relay(app)
    work(app)
    gap = app.status()["share_gap"]
    assert (gap["measured"], gap["code"]) == (100 * is_moved, "few_keys")
