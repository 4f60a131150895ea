"""Follows a job library's page in the manual."""

import json
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.harness.outbox import Outbox

PAGES = Path(__file__).parents[2] / "docs" / "migrating" / "libraries"


@pytest.fixture
def role(outbox: Outbox) -> Iterator[str]:
    """A role of the relay's own."""
    name = f"relay_{outbox.url.rpartition('_')[2]}"
    outbox.sql(f"create role {name} login in role relay_worker")
    yield name
    outbox.sql(f"drop owned by {name}")
    outbox.sql(f"drop role {name}")


def init_options(page: str) -> list[str]:
    """The options that a page gives to `relay init`."""
    (options,) = re.findall(r"`(--table [^`]+)`", (PAGES / f"{page}.md").read_text())
    return options.split()


def set_up(page: str, outbox: Outbox, folder: Path, *sink_options: str) -> str:
    """Run `relay init` as the page says, and return the migration's name."""
    outbox.environment = {
        "RELAY_CONFIG": str(folder / "relay.toml"),
        "RELAY_DATABASE": json.dumps({"url": outbox.url}),
        "RELAY_LOG": json.dumps({"format": "json"}),
    }
    options = [word for word in init_options(page) if word != "URL"]
    done = outbox.run_relay("init", "--url", outbox.url, *options, *sink_options, "--yes", "--json")
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout)["adoption"]


def follow(page: str, outbox: Outbox, folder: Path, redis_url: str) -> str:
    """Let all jobs move to Redis Streams, or to Celery if the page says so. Return the migration's name."""
    if "--celery" in init_options(page):
        name = set_up(page, outbox, folder, redis_url)
    else:
        sink = f'[sinks.jobs]\ntype = "redis-stream"\nurl = "{redis_url}"\nstream = "{{kind}}"\n'
        (folder / "relay.toml").write_text(sink)
        name = set_up(page, outbox, folder, "--sink", "jobs")
    done = outbox.run_relay("cutover", "set", name, "100")
    assert done.returncode == 0, done.stderr
    return name
