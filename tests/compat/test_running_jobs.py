"""Running jobs beside a relay of the last release that reports none."""

import pytest

from tests.compat.deployment import deploy
from tests.compat.releases import TREE, install
from tests.servers.base import wait_until

HANDLER = """
import pathlib, time

def work(message):
    pathlib.Path("begun").touch()
    while not pathlib.Path("go").exists():
        time.sleep(0.01)
    pathlib.Path("done").touch()
"""


@pytest.mark.long
def test_its_job_is_not_cancelled_and_the_command_says_why(database_url, tmp_path):
    release = install(39)
    (tmp_path / "shop.py").write_text(HANDLER)
    deployment = deploy(release, database_url, tmp_path, {"main": {"type": "local", "handlers": {"*": "shop:work"}}})
    with deployment.relay(release):
        deployment.must(TREE, "migrate")
        ((number,),) = deployment.sql("insert into relay.outbox (kind, payload) values ('main.a', '{}') returning id")
        wait_until((tmp_path / "begun").exists, timeout=60)
        refused = deployment.run(TREE, "messages", "cancel", "--running", str(number), "--yes")
        assert (refused.returncode, "has version 1.6.0" in refused.stderr, deployment.count("outbox")) == (1, True, 1)
        (tmp_path / "go").touch()
        wait_until(lambda: not deployment.count("outbox"), timeout=60)
    assert (tmp_path / "done").exists()
