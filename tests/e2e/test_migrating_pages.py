"""The pages of the Ruby libraries, followed as they stand: their rights, configuration and commands are enough for a
cut-over to Sidekiq. (`test_delayed_job_to_sidekiq.py` follows Delayed Job's page with the real thing.)
"""

from __future__ import annotations

import json
import re
import tomllib
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import psycopg
import pytest
import redis

from relay.config.adoptions import default_adoption
from tests.harness.libraries.active_job import KINDS
from tests.harness.libraries.good_job import GoodJobSide
from tests.harness.libraries.que import QueSide
from tests.harness.libraries.queue_classic import QueueClassicSide
from tests.harness.libraries.solid_queue import SolidQueueSide
from tests.harness.outbox import Outbox
from tests.harness.redis_sinks import jobs
from tests.servers.base import wait_until

PAGES = Path(__file__).parents[2] / "docs" / "migrating" / "libraries"
TABLES: dict[str, Any] = {
    "que": QueSide,
    "good_job": GoodJobSide,
    "solid_queue": SolidQueueSide,
    "queue_classic": QueueClassicSide,
}


@pytest.fixture
def role(outbox: Outbox) -> Iterator[str]:
    """A role of the relay's own."""
    name = f"relay_{outbox.url.rpartition('_')[2]}"
    outbox.sql(f"create role {name} login in role relay_worker")
    yield name
    outbox.sql(f"drop owned by {name}")
    outbox.sql(f"drop role {name}")


def blocks(library: str, language: str) -> str:
    return "".join(re.findall(rf"^```{language}\n(.*?)^```$", (PAGES / f"{library}.md").read_text(), re.M | re.S))


def commands(library: str) -> list[list[str]]:
    return [line.split() for line in re.findall(r"^\$ relay ([^#\n]*)", blocks(library, "console"), re.MULTILINE)]


def test_delayed_jobs_page_ends_on_the_gem_with_the_sink_that_it_has_configured() -> None:
    page = (PAGES / "delayed_job.md").read_text()
    assert re.findall(r"queue_adapter = :(\w+)", page)[-1] == "outbox_relay"
    assert re.findall(r'job_sink = "(\w+)"', page) == [*tomllib.loads(blocks("delayed_job", "toml"))["sinks"]]


@pytest.mark.parametrize("library", TABLES)
def test_page_says_what_the_library_says(library: str) -> None:
    at = default_adoption(library).adapter
    granted = {
        ("public", table.strip()): rights
        for rights, tables in re.findall(r"grant (select[\w, ]*?)\s+on (.*?) to ", blocks(library, "sql"), re.DOTALL)
        for table in tables.split(",")
    }
    assert granted == at.privileges()
    config = tomllib.loads(blocks(library, "toml"))
    assert {key: value for key, value in config["sinks"]["jobs"].items() if key != "url"} == at.suggested_sink
    assert config["cutover"].keys() == config["adopt"].keys()
    assert commands(library)[0] == ["adopt", "plan", library]


@pytest.mark.parametrize(
    "library",
    ["que", "solid_queue", *(pytest.param(name, marks=pytest.mark.long) for name in ("good_job", "queue_classic"))],
)
def test_page_can_be_followed(
    library: str, outbox: Outbox, role: str, redis_url: str, redis_client: redis.Redis, tmp_path: Path
) -> None:
    tables = TABLES[library]()
    tables.create(outbox.url)
    with psycopg.connect(outbox.url, autocommit=True) as conn:
        tables.add(conn, 30)
        tables.add(conn, 5, queue="mail", attempts=2)
    outbox.sql(blocks(library, "sql"))
    config = tmp_path / "relay.toml"
    config.write_text(blocks(library, "toml"))
    outbox.environment = {
        "RELAY_CONFIG": str(config),
        "RELAY_DATABASE": json.dumps({"url": outbox.url}),
        "RELAY_SINKS__JOBS__URL": redis_url,
        "RELAY_CUTOVER__JOBS__GATES": json.dumps({"verified": "0s", "quiet": "0s", "deployed": False}),
        "RELAY_LOG": json.dumps({"format": "json"}),
    }

    def follow(*steps: str) -> None:
        for step in steps:
            done = outbox.run_relay(*step.split())
            assert done.returncode == 0, done.stdout + done.stderr

    follow("apply")
    url = outbox.url.replace("postgres@", f"{role}@")
    outbox.environment["RELAY_DATABASE"] = json.dumps({"url": url})
    follow("cutover start jobs", "cutover rollback jobs --yes", "cutover set jobs 100")
    with outbox.relay(url=url):
        wait_until(lambda: len(jobs(redis_client)) == 30 and len(jobs(redis_client, "mail")) == 5)
        outbox.wait_until_empty()
        follow("verify jobs", "cutover finish jobs --ignore-workers")
    (job, *_) = jobs(redis_client, "mail")
    (data,) = job["args"]
    assert (job["class"], job["wrapped"]) == ("ActiveJob::QueueAdapters::SidekiqAdapter::JobWrapper", KINDS[0])
    assert (data["job_class"], data["queue_name"], data["locale"]) == (KINDS[0], "mail", "en")
    assert repr(job["retry"]) == ("13" if library == "que" else "0")
