"""`relay watchdog`, and the watchdog inside `relay run`, set up as `docs/operations/vacuum.md` says."""

from __future__ import annotations

import json
import re
from pathlib import Path

import pytest

from tests.harness.command import Command
from tests.integration.watchdog.conftest import Scene, is_alive, pid_of
from tests.servers.base import wait_until

pytestmark = pytest.mark.timeout(300)

PAGE = (Path(__file__).parents[3] / "docs" / "operations" / "vacuum.md").read_text(encoding="utf-8")
SECTION = PAGE.partition("## Watchdog")[2]
GRANTS, CONFIGURATION = (
    re.findall(rf"^```{kind}\n(.*?)```", SECTION, re.DOTALL | re.MULTILINE)[0] for kind in ("sql", "toml")
)


@pytest.fixture
def relay(scene: Scene, tmp_path: Path) -> Command:
    """With the role of a relay, which may neither see nor end other sessions."""
    scene.role("relay", "in role relay_worker")
    scene.admin.execute(GRANTS.replace("relay_watchdog", scene.name("documented")).encode())
    scene.pair.catch_up()
    command = Command(scene.url("relay"), tmp_path)
    text = re.sub(r'"postgresql://relay_watchdog\S+@db/app"', json.dumps(scene.url("documented")), CONFIGURATION)
    text = re.sub(
        r'"postgresql://relay_watchdog\S+@replica/app"', json.dumps(scene.url("documented", standby=True)), text
    )
    text += '[sinks.memory]\ntype = "memory"'
    command.configure(re.sub(r'limit = "\w+"', "limit = 0.000001", text).replace('"app"', '"app_*"'))
    return command


def test_once(scene: Scene, relay: Command) -> None:
    holder = scene.session(standby=True)
    pid = pid_of(holder)

    (found,) = (one for one in relay.json("watchdog", "--once") if one["role"])
    assert (found["pid"], found["action"]) == (pid, "would end")
    assert "would end" in relay("watchdog", "--once", "--dry-run", RELAY_WATCHDOG_DRY_RUN="false")
    assert is_alive(holder)

    done = relay.run("watchdog", "--once", RELAY_WATCHDOG_DRY_RUN="false", RELAY_WATCHDOG_URL=relay.url)
    assert done.returncode == 1
    assert "primary: the role" in done.stderr
    assert re.search(rf"^127.0.0.1:\d+ +{pid} .* ended$", done.stdout, re.MULTILINE)
    assert not is_alive(holder)
    (run,) = relay.json("audit")
    assert (run["command"], run["filter"]["pid"], run["changed"]) == ("relay watchdog", pid, 1)


@pytest.mark.parametrize("command", ["watchdog", "run"])
def test_until_stopped(scene: Scene, relay: Command, command: str) -> None:
    keys = {"DRY_RUN": "false", "WITH_RUN": "true", "INTERVAL": "200ms"}
    with relay.start(command, **{f"RELAY_WATCHDOG_{key}": value for key, value in keys.items()}) as process:
        try:
            assert process.stderr
            events = (json.loads(line)["code"] for line in process.stderr)
            started = {"watchdog_started", "relay_started"} if command == "run" else {"watchdog_started"}
            codes: list[str] = []
            while not started <= set(codes):
                codes.append(next(events))
            for count in (1, 2):
                holder = scene.session()
                wait_until(lambda: len(scene.audited()) == count, timeout=100)  # noqa: B023
                assert not is_alive(holder)
            process.terminate()
            codes += events
            process.wait(100)
        finally:
            process.kill()
    assert process.returncode == 0
    assert (codes.count("watchdog_started"), codes.count("session_ended")) == (1, 2)
