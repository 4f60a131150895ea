"""The dashboard shows a cut-over's ramp and both sides over time, and an operator can take over there."""

from __future__ import annotations

import json
import re
from contextlib import closing

import pytest

from relay.adopt.cutover import steps
from relay.adopt.cutover.samples import add_sample, read_plot_points
from relay.adopt.testing.mover import SteppedMover
from relay.config.load import load
from relay.database.connection import Database
from tests.harness.cutover import TABLE
from tests.harness.dashboard import ADOPTION, store_ramp, words
from tests.harness.facts import Facts

ADD = "insert into jobs (kind, payload) select 'Send', '[]' from generate_series(1, 100)"


@pytest.fixture
def started(stage):
    """A dashboard, a connection of a relay, and the adoption of a cut-over at 0 %."""
    stage.sql(TABLE)
    with stage.serve(ADOPTION) as served, closing(Database(stage.url, brief=True)) as database:
        adoption = load(stage.folder / "relay.toml", {"RELAY_DATABASE_URL": stage.url}).adopt["jobs"]
        steps.start(database, adoption)
        yield served, database, adoption


def test_a_bridge_is_shown_without_a_cutover(stage):
    stage.sql(TABLE)
    with stage.serve(ADOPTION.replace("[cutover.jobs]", 'native_workers = "none"')) as served:
        text = words(served.user("vera").page("/cutovers"))
    assert text == Facts("jobs bridge ... public.jobs")
    assert not re.search("adopt|cut-?over", text, re.IGNORECASE)


def test_no_page_suggests_that_the_consumers_were_checked(stage, started):
    served, database, _ = started
    report = json.dumps({"jobs": {"table": "public.jobs", "library": "table", "sink": "emails", "share": 100}})
    sinks = json.dumps({"emails": {"waits": None}})
    stage.sql("insert into relay.relays (worker, sinks, adoptions) values ('a', %s, %s)", sinks, report)
    steps.set_share(database, "jobs", 100, step="set")
    stage.store_figures()
    vera = served.user("vera")
    for path in ("/", "/sinks/emails"):
        assert words(vera.page(path)) == Facts("sending consumers are not checked")
    assert words(vera.page("/cutovers")) == Facts("workers not checked ... relay cutover status jobs")


def test_the_sink_of_a_bridge_is_served_even_after_a_cutover(stage, started):
    served, database, _ = started
    report = {"table": "public.jobs", "library": "table", "sink": "emails", "share": 100, "native_workers": "none"}
    values = json.dumps({"emails": {"waits": None}}), json.dumps({"jobs": report})
    stage.sql("insert into relay.relays (worker, sinks, adoptions) values ('a', %s, %s)", *values)
    steps.set_share(database, "jobs", 100, step="set")
    stage.store_figures()
    assert words(served.user("vera").page("/")) != Facts("consumers are not checked")


def test_the_plan_and_both_sides_are_shown(stage, started):
    served, database, adoption = started
    store_ramp(stage, "running")
    add_sample(database, adoption)
    add_sample(database, adoption)
    stage.sql("update relay.cutover_samples set at = at - interval '20 s'")
    stage.sql(ADD)
    stage.sql("select pg_stat_force_next_flush()")
    mover = SteppedMover(adoption, database, wait=lambda _: True)
    mover.round()
    stage.sql("delete from jobs where id in (select id from jobs limit 45)")  # as native workers
    add_sample(database, adoption)
    (point,) = read_plot_points(database, "jobs")
    assert (mover.moved, point.share, point.measured_share, point.relay_due, point.native_due) == (15, 50, 25, 15, 40)
    assert point.native_rate == pytest.approx(3 * point.relay_rate)
    vera = served.user("vera")
    page = vera.page("/cutovers")
    assert words(page) == Facts("1 % ... passed ... 10 % ... passed ... 50 % ... 5,120 ... 100 % ... not checked")
    assert words(page) == Facts("set 50 % ... measured 25 % ... outbox 15 ... jobs table 40")
    assert words(page) == Facts("Moved Finished Failed Unknown 50 % 5,200 5,120 3 77")
    assert "<button name" not in page
    assert words(vera.page("/")) == Facts("Cut-overs ... jobs 50 % ... running")
    store_ramp(stage, "stepped_back")
    assert "set 10\N{NO-BREAK SPACE}%" in re.sub("<.*?>", "", vera.page("/cutovers")), "the legend follows at once"
    assert "relay cutover resend jobs --from" in vera.page("/cutovers")
    (problem,) = re.findall(r'<li class="bad">.*?</li>', vera.page("/"), re.DOTALL)
    assert problem == Facts("/cutovers ... 50 % ... 10 % ... &lt;ShipJob&gt;")


def test_an_operator_sets_pauses_and_rolls_back(stage, started):
    served, database, adoption = started
    olga = served.user()

    def click(label, **more):
        olga.confirm(path := olga.click(olga.page("/cutovers"), label, **more))
        return olga.wait(path)

    store_ramp(stage, "running")
    for wrong in ({"share": "101"}, {"share": "5", "adoption": "other"}):
        assert olga.post("/actions", action="set", **{"adoption": "jobs", **wrong}).status_code == 400
    click("Set", share="100 %")
    assert words(olga.page("/cutovers")) == Facts("100 % ... head start ... overridden")
    stage.sql(ADD)
    SteppedMover(adoption, database, wait=lambda _: True).round()
    click("Pause")
    refused = olga.post("/actions", action="rollback", adoption="jobs")
    stage.sql(re.findall(r"grant relay_worker to \w+", refused.text)[0] + "; grant all on jobs to relay_worker")
    assert click("Roll back") == Facts("100 jobs")
    assert (stage.count("outbox"), stage.sql("select count(*) from jobs")) == (0, [(100,)])
    log = stage.sql("select step, share, split_part(person, '@', 1) from relay.cutover_log order by id")
    assert log[-3:] == [("set", 100, "olga"), ("pause", 0, "olga"), ("rollback", 0, "olga")]
    audited = stage.sql("select command from relay.audit where os_user = 'olga' order by id")
    assert audited == [(f"relay cutover {step}",) for step in ("set", "pause", "rollback")]
