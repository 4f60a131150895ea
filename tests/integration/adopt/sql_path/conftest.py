"""A table, and movers for it that count the path of each row."""

from contextlib import ExitStack, closing

import pytest

from relay.adopt.polling import sql_transfer
from relay.adopt.testing.mover import SteppedMover
from relay.config.load import load
from relay.database.connection import Database
from tests.harness.sql_path import Paths, keep_on_python_path
from tests.servers.postgres import DEFAULT_VERSION, OLDEST_VERSION

TABLE = """
create table events (id bigserial primary key, kind text default 'paid', key text, payload json default '1',
                     headers json, created_at timestamptz not null default now(), sent_at timestamptz)
"""
ADOPTION = {
    "library": "table", "table": "events", "sink": "main", "native_workers": "none", "kind": "kind", "key": "key",
    "headers": "headers", "empty": ["sent_at"], "done": {"sent_at": "now()"}, "ahead": 100_000,
}  # fmt: skip
ADD = "insert into events select from generate_series(1, %s)"

oldest_and_newest = pytest.mark.parametrize(
    "postgres", [pytest.param(OLDEST_VERSION, marks=pytest.mark.system), DEFAULT_VERSION], indirect=True
)


@pytest.fixture
def start(outbox):
    """Return a function that starts a mover with other settings than `ADOPTION`. None removes one."""
    with ExitStack() as stack:

        def start(url=None, routes=None, pooled=False, path="sql", **settings):
            adoption = {key: value for key, value in (ADOPTION | settings).items() if value is not None}
            outbox.configure(adopt={"events": adoption}, routes=routes, order="key", max_attempts=7)
            loaded = load(None, outbox.environment)
            database = stack.enter_context(closing(Database(url or outbox.url, brief=True, pooled=pooled)))
            paths = Paths()
            mover = SteppedMover(
                loaded.adopt["events"], database, wait=bool, sink=loaded.sinks["main"], count_rows=paths
            )
            if path == "python":
                keep_on_python_path(mover)
            mover.paths, mover.database = paths, database
            return mover

        yield start


@pytest.fixture
def no_pauses(monkeypatch):
    """A fallback lasts for one batch, however quickly the next one follows."""
    monkeypatch.setattr(sql_transfer, "FIRST_PAUSE_S", 0.0)
