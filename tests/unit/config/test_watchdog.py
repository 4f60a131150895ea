"""`[watchdog]`: off unless it is configured, and read only by who runs it."""

from __future__ import annotations

from pathlib import Path

import pytest

from relay.config.effective import load_effective
from relay.config.load import load, load_usable
from relay.config.watchdog import load_watchdog, runs_with_relay
from relay.errors import ConfigError
from tests.harness.cli import call
from tests.unit.configured import DATABASE, problems, write

OWN_ROLE = f"""{DATABASE}
[watchdog]
url = "host=db user=dog password=${{DOG_PASSWORD}}"
rules = [{{ role = "app", limit = "5m" }}]
"""


def test_without_rules_there_is_no_watchdog(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert call("--config", str(write(tmp_path, DATABASE)), "watchdog", "--once") == 2
    assert "[[watchdog.rules]]" in capsys.readouterr().err
    (problem,) = problems(tmp_path, DATABASE, {"RELAY_WATCHDOG_WITH_RUN": "true"})
    assert "true only with [[watchdog.rules]]" in problem


def test_relays_need_not_have_its_password(tmp_path: Path) -> None:
    file = write(tmp_path, OWN_ROLE)
    load(file, {}, brokers=False)
    sources = load_usable(file, {}).sources
    assert not runs_with_relay(sources)
    with pytest.raises(ConfigError, match="DOG_PASSWORD"):
        load_watchdog(sources)


def test_its_password_is_quoted_and_never_shown(tmp_path: Path) -> None:
    file, env = write(tmp_path, OWN_ROLE), {"DOG_PASSWORD": "s3 cret"}
    assert load(file, env).watchdog.url == r"host=db user=dog password=s3\ cret"
    shown = {key: value for key, value, _ in load_effective(file, env)}
    assert shown["watchdog.url"] == "host=db user=dog password=***"
    assert (shown["watchdog.dry_run"], shown["watchdog.rules[0].limit"]) == (True, "5m")


def test_a_mistyped_condition_is_refused(tmp_path: Path) -> None:
    """If it were ignored, the rule would match every session."""
    found = problems(tmp_path, f'{DATABASE}[[watchdog.rules]]\nrol = "app"\nstate = "idle"')
    assert [line.split(": ")[1] for line in found] == [f"watchdog.rules[0].{key}" for key in ("rol", "limit", "state")]
    assert "role" in found[0]
