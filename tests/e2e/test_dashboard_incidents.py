"""The dashboard in Chromium during incidents: each page names the cause, and offers the safe action first."""

import json
from contextlib import contextmanager

import pytest
from playwright.sync_api import expect

from tests.harness.browser import NO_REFRESH, PATIENCE_MS, browser, sign_in, tab
from tests.harness.local_handlers import FOLDER, notes
from tests.harness.local_sinks import WORK
from tests.harness.patched import ROOT
from tests.servers.base import wait_until

__all__ = ["browser"]  # fixtures

pytestmark = pytest.mark.timeout(600)

RELAY = """
insert into relay.relays (worker, version, schema_version, sinks, circuits, seen_at)
values ('web-1:7:ab', '9.0.0', 999, '{"orders": {"waits": %s}}', '%s', now() + '1 hour')
"""
CAUSES = {
    "": "no relay: none runs",
    RELAY % ('"its password is missing"', "{}"): "no relay: its password is missing",
    RELAY % ("null", '{"orders": "connection refused"}'): "is unavailable: connection refused",
    "update relay.sinks set paused_at = now(), paused_reason = 'maintenance'": "is paused: maintenance",
}


@contextmanager
def signed_in(browser, stage):
    with stage.serve() as served, tab(browser, served) as page:
        sign_in(page)
        page.add_init_script(NO_REFRESH)
        yield page


def go(page, menu):
    with page.expect_navigation():
        page.get_by_role("navigation", name="Pages").get_by_role("link", name=menu).click()


def follow(page, name):
    with page.expect_navigation():
        page.get_by_role("link", name=name, exact=True).first.click()


def press(page, name):
    with page.expect_navigation():
        page.get_by_role("button", name=name, exact=True).click()


def run_jobs(outbox, **keys):
    """Make `orders` a sink of Python jobs."""
    orders = {"type": "local", "handlers": WORK, "order": "key", "shards": 8, "after_dead": "block", **keys}
    outbox.configure({"orders": orders})
    outbox.environment |= {FOLDER: str(outbox.folder), "PYTHONPATH": str(ROOT)}


@pytest.mark.long
def test_a_blocked_key_is_explained_and_requeued_from_each_page(browser, stage, outbox):
    run_jobs(outbox)
    (dead,) = outbox.insert(kind="Work", key="o-1", payload=json.dumps([{"raise": "Reject"}]))
    behind = outbox.insert(2, kind="Work", key="o-1", payload="[{}]")
    with signed_in(browser, stage) as page, outbox.relay():
        wait_until(lambda: stage.count("messages where state = 'keys'") == 2, what="the key being blocked")
        go(page, "Waiting")
        expect(page.get_by_role("link", name="requeue it if it is dead")).to_be_visible()
        follow(page, str(behind[0]))
        expect(page.locator(".card button")).to_have_text([f"Requeue message {dead}", "Cancel the message…"])
        follow(page, f"dead message {dead}")
        expect(page.locator(".trace")).to_contain_text("It blocks its key. Messages behind it: 2")
        expect(page.locator(".card button")).to_have_text(["Requeue", "Discard…"])
        press(page, "Discard…")
        expect(page.locator(".card button")).to_have_text(["Requeue instead…", "Confirm: discard"])
        go(page, "Dead")
        expect(page.locator("#rows")).to_contain_text("blocks its key")
        go(page, "Keys and holds")
        expect(page.locator("#rows button")).to_have_text(["Requeue", "Release…"])
        press(page, "Release…")
        assert (stage.count("dead"), stage.count("stuck_keys where retry_at is null")) == (1, 1)
        stage.sql("update relay.dead set payload = '[{}]'")
        go(page, "Keys and holds")
        press(page, "Requeue")
        outbox.wait_until_empty()
    assert [note["id"] for note in notes(outbox.folder, "done")] == [dead, *behind]


@pytest.mark.long
def test_each_page_says_why_a_sink_delivers_nothing(browser, stage):
    write = "insert into relay.outbox (kind, payload, created_at) values ('order.a', '1', now() - interval '1 hour')"
    ((number,),) = stage.sql(f"{write} returning id")
    stage.dead(sink="orders")
    with signed_in(browser, stage) as page:
        for incident, cause in CAUSES.items():
            stage.sql("delete from relay.relays; " + incident)
            go(page, "Waiting")
            expect(page.locator(".cause")).to_contain_text(cause)
            follow(page, str(number))
            expect(page.locator(".trace")).to_contain_text(cause)
            for path in (f"/search?q={number}", "/dead"):
                page.goto(path)
                expect(page.locator("main")).to_contain_text(cause, timeout=PATIENCE_MS)


def test_a_job_that_hangs_is_named_as_the_cause_and_stopped(browser, stage, outbox):
    run_jobs(outbox)
    (hangs,) = outbox.insert(kind="Work", payload=json.dumps([{"sleep": 600}]))
    with signed_in(browser, stage) as page, outbox.relay():
        wait_until(lambda: stage.count("running_jobs"), what="the job's report")
        (waits,) = outbox.insert(kind="Work", payload="[{}]")
        go(page, "Waiting")
        follow(page, str(hangs))
        expect(page.locator(".card button")).to_have_text(["Stop…"])
        go(page, "Waiting")
        with page.expect_navigation():
            page.get_by_role("link", name="is busy with 1 running job").click()
        expect(page.locator("tbody tr")).to_contain_text([f"{hangs} orders Work"], use_inner_text=True)
        press(page, "Stop…")
        press(page, "Confirm: stop")
        expect(page.locator(".outcome")).to_have_text("1 done", timeout=PATIENCE_MS)
        outbox.wait_until_empty()
        follow(page, "Back to the list")
        expect(page.get_by_text("No job has run")).to_be_visible()
    assert [note["id"] for note in notes(outbox.folder, "done")] == [waits]
    assert stage.sql("select os_user, changed from relay.audit where command ~ 'cancel'") == [("olga", 1)]
