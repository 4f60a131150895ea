"""A real relay keeps running while the application migrates, and the host that checks has no configuration."""

import pytest

from tests.harness.command import Command
from tests.harness.facts import Facts
from tests.integration.adopt.deploys.application import KEPT, SWAP
from tests.servers.base import wait_until


@pytest.mark.long
@pytest.mark.parametrize("by", ["delay", "reservation"])
def test_every_job_is_delivered_through_a_rename_and_a_swap(app, by, tmp_path_factory):
    app.begin(by, KEPT)
    app.kill_relay()
    app.shop.describe(app.keys, head_start="3s")
    app.sql("delete from relay.head_starts")
    app.shop.owner("cutover", "set", "jobs", "100")
    elsewhere = Command(app.relay.url, tmp_path_factory.mktemp("elsewhere"))
    relay = app.relay.start("run")
    try:
        wait_until(lambda: app.value("select count(*) from relay.head_starts"))
        app.add(50)
        app.migrate("alter table jobs rename note to memo")
        app.note = "memo"
        # A job that is reserved across both migrations would need an operator's word on its columns.
        wait_until(lambda: not app.reserved())
        app.add(50)
        app.migrate(f"lock table jobs; {SWAP}")
        checked = elsewhere.run("status", "--check")
        assert (checked.returncode, checked.stderr) == (3, Facts("jobs_old ... relay cutover set jobs 100"))
        app.shop.owner("cutover", "set", "jobs", "100")
        app.add(50)
        wait_until(lambda: app.value("select count(*) from relay.ledger") == 150)
        assert app.relay.json("verify", "jobs")["delivered"] == 150
        wait_until(lambda: elsewhere.run("status", "--check").returncode == 0)
    finally:
        relay.terminate()
        relay.communicate()
