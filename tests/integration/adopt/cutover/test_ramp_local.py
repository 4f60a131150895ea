"""A local sink as a cut-over's target: the plan drafts it, and a ramp counts a delivery as the job's success."""

import json
import sys
import tomllib
from contextlib import ExitStack, closing

import pytest

from relay.adopt.cutover.ramp.driver import Driver
from relay.adopt.cutover.ramp.state import Plan, Step
from relay.config.load import load
from relay.database.connection import Database
from tests.harness.facts import Facts
from tests.integration.adopt import procrastinate
from tests.integration.adopt.own_table.conftest import Shop
from tests.integration.adopt.own_table.shapes import TEXTBOOK
from tests.servers.base import run_server, wait_until

HANDLER = """
import os
from relay.jobs import Reject, Retry, Snooze

def run(message):
    if message.kind == "fails" and not os.path.exists("repaired"):
        raise Retry("no stock", after=1)
    if message.kind == "dies":
        raise Reject("no such order")
    if message.kind == "snoozes":
        raise Snooze(3600)
"""
ADD = {
    "table": "insert into jobs (kind, payload, attempts) select '{}', '[]', 1 from generate_series(1, {})",
    "procrastinate": """insert into procrastinate_jobs (queue_name, task_name, args)
                        select 'default', '{}', '{{}}' from generate_series(1, {})""",
}
QUIET = "not exists (select from relay.outbox where last_error is null)"


class LocalRamp:
    """A ramp to 100 % from the plan's draft, beside a real relay. The test takes the rounds."""

    def __init__(self, shop, library, **limits):
        self.shop, self.library = shop, library
        if library == "table":
            shop.create(TEXTBOOK)
        else:
            procrastinate.create(shop.url)
        shop.owner.configure("")
        plan, _ = shop.plan("--sink-type", "local")
        assert plan["configuration"] == Facts("your_module:your_function ... # fill in")
        (shop.folder / "shop_jobs.py").write_text(HANDLER)
        filled = plan["configuration"].replace("your_module:your_function", "shop_jobs:run")
        shop.owner.configure(filled + 'head_start = "0s"\n')
        shop.name = plan["name"]
        shop.start(0)
        argv, env = [sys.executable, "-m", "relay", "run"], {"RELAY_DATABASE_URL": shop.url_of("mover")}
        is_ready = f"select count(*) from relay.live_relays where adoptions ? '{shop.name}'"
        shop.stack.enter_context(run_server(argv, ready=lambda: shop.value(is_ready), env=env, cwd=shop.folder))
        settings = load(shop.folder / "relay.toml", env)
        database = shop.stack.enter_context(closing(Database(shop.url_of("mover"), brief=True)))
        steps = Plan(steps=[Step(share=100, seconds=0)], min_jobs=10, max_age=3600, interval=3600, **limits)
        self.notices = []
        given = (database, settings.adopt[shop.name], settings.sinks[shop.name], steps, self.notices.append)
        self.driver = shop.stack.enter_context(closing(Driver(*given)))
        self.driver.begin()
        self.added = 0

    def run(self, **kinds):
        """Add jobs, and wait until each has had an attempt."""
        for kind, jobs in kinds.items():
            self.shop.sql(f"set search_path = public; {ADD[self.library].format(kind, jobs)}")
            self.added += jobs
        moved = "(select sum(cardinality(ids)) from relay.moves)"
        wait_until(lambda: self.shop.value(f"select {moved} = {self.added} and {QUIET}"))

    def rounds(self, count=3):
        """The state after so many rounds, and the numbers of moved, finished, failed and unknown jobs."""
        for _ in range(count):
            ramp = self.driver.round()
        return ramp.state, tuple(ramp.document()["steps"][0].values())[1:]


@pytest.fixture
def shop(relay_database_url, tmp_path):
    with ExitStack() as stack:
        yield Shop(relay_database_url, tmp_path, stack)


@pytest.mark.parametrize("library", ADD)
@pytest.mark.one_case
def test_it_ends_once_enough_jobs_have_succeeded(shop, library):
    ramp = LocalRamp(shop, library, max_failed=10)
    ramp.run(works=9, fails=1)
    assert ramp.rounds() == ("running", (10, 9, 1, 0))
    ramp.run(snoozes=1)
    (shop.folder / "repaired").touch()
    wait_until(lambda: shop.value("select count(*) from relay.outbox") == 1)
    assert ramp.rounds() == ("running", (11, 10, 0, 1)), "a job that snoozes has neither failed nor finished"
    (shop.folder / "repaired").unlink()
    shop.sql("update relay.outbox set kind = 'fails', run_at = now()")
    wait_until(
        lambda: shop.value("select attempts > coalesce((headers -> 'native_attempts')::int, 0) from relay.outbox")
    )
    assert ramp.rounds() == ("done", (11, 10, 1, 0)), "an allowed failure holds nothing up"
    assert "history" not in str(ramp.notices)


@pytest.mark.parametrize(
    ("kind", "check", "error"), [("fails", "failures", "no stock"), ("dies", "dead", "no such order")]
)
@pytest.mark.one_case
def test_it_steps_back_for_a_retried_or_dead_job_and_lists_it(shop, kind, check, error):
    ramp = LocalRamp(shop, "table")
    ramp.run(works=10, **{kind: 1})
    assert ramp.rounds(1) == ("stepped_back", (11, 10, 1, 0))
    done = shop.relay.run("cutover", "ramp", "jobs", "--json")
    report = json.loads(done.stdout)
    assert (done.returncode, report["reason"], done.stderr) == (3, Facts(check), Facts("relay dead requeue"))
    assert [(job["kind"], job["state"], job["detail"]) for job in report["unfinished"]] == [
        (kind, "failed", Facts(error))
    ]


def test_the_plan_uses_a_configured_local_sink_and_the_handler_for_djangos_tasks(shop):
    shop.create("create table django_tasks_database_dbtaskresult (id uuid)")
    done = shop.owner.run("adopt", "plan", "django_tasks_db", "--sink-type", "local", "--toml")
    assert tomllib.loads(done.stdout)["sinks"]["django_tasks_db"]["handlers"] == {"*": "relay.django.local:run_task"}
    shop.create(TEXTBOOK)
    shop.owner.configure('[sinks.ours]\ntype = "local"\njobs = ["shop.jobs"]\n')
    plan, keys = shop.plan("jobs")
    assert (keys["sink"], "your_module" in str(plan)) == ("ours", False)
