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


def follow(page: str, outbox: Outbox, folder: Path, redis_url: str) -> None:
    """Everything that a page says to let all jobs move, but `relay run`."""
    text = (PAGES / f"{page}.md").read_text()
    blocks: dict[str, list[str]] = {}
    for language, block in re.findall(r"^```(\w+)\n(.*?)^```$", text, re.MULTILINE | re.DOTALL):
        blocks.setdefault(language, []).append(block)
    for block in blocks["sql"]:
        for statement in filter(str.strip, block.split(";")):
            outbox.sql(statement)
    config = folder / "relay.toml"
    config.write_text(blocks["toml"][0])
    outbox.environment = {
        "RELAY_CONFIG": str(config),
        "RELAY_DATABASE": json.dumps({"url": outbox.url}),
        "RELAY_SINKS__JOBS__URL": redis_url,
        "RELAY_LOG": json.dumps({"format": "json"}),
    }
    for command in ("apply", "cutover start jobs", "cutover set jobs 100"):
        done = outbox.run_relay(*command.split())
        assert done.returncode == 0, done.stderr
