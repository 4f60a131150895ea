"""The ways in: an insert into `relay.outbox`, the capture trigger, and an adoption on either of its paths."""

import json
from collections import defaultdict

import pytest

from tests.harness.outbox import LONG_LEASE
from tests.harness.sql_path import IS_SQL_PATH, PYTHON_IDS, restricted_role
from tests.servers.base import autocommit, wait_until
from tests.servers.postgres import OLDEST_VERSION

COLUMNS = "kind text not null, key text, payload jsonb not null, created_at timestamptz default now()"
TABLES = {
    "insert": "create view events as select kind, key, payload from relay.outbox",
    "trigger": f"""
        create table events (id uuid primary key default gen_random_uuid(), {COLUMNS});
        create trigger relay after insert on events for each row execute function relay.capture('kind=kind', 'key=key')
    """,
    "adoption": f"""
        create table events (id bigserial primary key, {COLUMNS}, published_at timestamptz, run_at timestamptz);
        create index on events (id) where published_at is null;
        create trigger relay_wake after insert on events execute function relay.wake_adoption()
    """,
}
TABLES["sql path"] = f"{TABLES['adoption']}; alter table events add in_sql boolean"
ADOPTION = {
    "library": "table", "table": "events", "sink": "main", "native_workers": "none", "kind": "kind", "key": "key",
    "created_at": "created_at", "empty": ["published_at"], "done": {"published_at": "now()"},
}  # fmt: skip
SQL_PATH = {"done": {"published_at": "now()", "in_sql": IS_SQL_PATH}}
WRITE = """
insert into events (kind, key, payload)
select %(kind)s::text, %(kind)s::text || n %% %(keys)s, to_json(n) from generate_series(%(first)s::int, %(last)s) n
"""


class Entry:
    """An application that writes numbered events in one way, and the ordered sink that gets them."""

    def __init__(self, outbox, way):
        self.outbox, self.way = outbox, way
        self.is_polled = way in ("adoption", "sql path")
        self.relay_url = outbox.url
        self._written = defaultdict(list)
        self._last = 0
        outbox.sql(TABLES[way])

    def configure(self, sinks=None, routes=None, ahead=None, adoption=None, **keys):
        path = SQL_PATH if self.way == "sql path" else {"message_id": PYTHON_IDS}
        adoption = ADOPTION | path | {"ahead": ahead, "sink": None if routes else "main"} | (adoption or {})
        adopt = {"events": {key: value for key, value in adoption.items() if value}} if self.is_polled else None
        keys = {"order": "key", "batch_messages": 500, "lease": LONG_LEASE, "send_timeout": "15s", **keys}
        self.outbox.configure(sinks, routes=routes, adopt=adopt, database={"timeout": "30s"}, **keys)
        self.outbox.environment["RELAY_DATABASE"] = json.dumps({"url": self.relay_url, "timeout": "30s"})

    def write(self, count, kind="good", keys=50, conn=None):
        """Write events in one statement. Each kind has its own keys."""
        first, self._last = self._last + 1, self._last + count
        with autocommit(self.outbox.url) as own:
            (conn or own).execute(WRITE, {"kind": kind, "keys": keys, "first": first, "last": self._last})
        self._written[kind] += [(f"{kind}{number % keys}", number) for number in range(first, self._last + 1)]

    def arrived(self):
        return [(one.key, int(one.data)) for one in self.outbox.broker.deliveries()]

    def expect(self, *kinds, arrived=None):
        """Wait for the events of these kinds. They must come once and in each key's order, and no others with them."""
        arrived, written = arrived or self.arrived, [event for kind in kinds for event in self._written[kind]]
        wait_until(lambda: set(arrived()) >= set(written), timeout=100, interval=0.3, what=f"the events of {kinds}")
        assert sorted(arrived(), key=lambda event: event[0]) == sorted(written)


def pytest_generate_tests(metafunc):
    if "entry" in metafunc.fixturenames:
        cases = [pytest.param(way, None, id=way) for way in TABLES]
        cases.append(pytest.param("sql path", OLDEST_VERSION, id="sql path, oldest", marks=pytest.mark.long))
        metafunc.parametrize(("entry", "postgres"), cases, indirect=True)


@pytest.fixture
def entry(request, outbox):
    """On the SQL path, relays and commands have a restricted role."""
    entry = Entry(outbox, request.param)
    if entry.way != "sql path":
        yield entry
        return
    with restricted_role(outbox.url, "events", SQL_PATH["done"]) as entry.relay_url:
        yield entry
    assert outbox.sql("select count(*) from events where not in_sql") == [(0,)], "rows have taken the Python path"


@pytest.fixture(params=[2500, pytest.param(25_000, marks=pytest.mark.long)])
def many(request):
    """A backlog above the buffer, a batch and a poll's spare rows. The long one exceeds the counts' limits."""
    return request.param
