"""What an earlier release had claimed when the schema was upgraded: it marked rows, and counted the attempt at once.

The same could go wrong with whatever else a release leaves half done for the next: a sink that is being resharded, a
message that waits for a destination.
"""

from __future__ import annotations

from contextlib import closing
from pathlib import Path
from uuid import UUID

import psycopg
import pytest

from relay.admin.apply import apply
from relay.claims.row_queue import RowQueue
from relay.config.load import load
from relay.database import schema
from relay.database.connection import Database
from relay.maintenance.claim_reaper import reap
from tests.harness.old_schemas import old_schema

TOKEN = UUID("00000000-0000-4000-8000-000000000001")
GONE = UUID("00000000-0000-4000-8000-000000000002")
CONFIGURATION = """
[sinks.main]
type = "memory"
[[routes]]
kind = "*"
sink = "main"
"""


@pytest.fixture
def marked(database_url: str) -> str:
    """A database of that release: of six messages two are claimed, and two are marked by a claim that is gone."""
    with psycopg.connect(database_url, autocommit=True) as conn:
        conn.execute(old_schema(2))
        conn.execute(
            "insert into relay.outbox (sink, kind, payload) select 'main', 'm', '1' from generate_series(1, 6)"
        )
        conn.execute("update relay.outbox set attempts = 3, claim_token = %s where id <= 2", [TOKEN])
        conn.execute("update relay.outbox set attempts = 1, claim_token = %s where id in (3, 4)", [GONE])
        conn.execute(
            "insert into relay.claims (token, sink, worker, claimed_at, locked_until, ids)"
            " values (%s, 'main', 'earlier', now(), now() + interval '1 minute', '{2,1}')",
            [TOKEN],
        )
    return database_url


def test_it_is_respected_and_freed_when_its_time_is_over(marked: str, tmp_path: Path) -> None:
    (tmp_path / "relay.toml").write_text(CONFIGURATION)
    settings = load(tmp_path / "relay.toml", {"RELAY_DATABASE_URL": marked})
    with closing(Database(marked)) as database:
        schema.migrate(database)
        apply(database, settings)
        claims = RowQueue(database, settings.sinks["main"], "this release")
        claim = claims.claim(10)
        assert claim
        assert claim.ids == [3, 4, 5, 6]
        assert claims.claim(10) is None
        database.run("update relay.claims set locked_until = now() - interval '1 s' where worker = 'earlier'")
        assert reap(database) == ("main", "earlier", 2)
        freed = RowQueue(database, settings.sinks["main"], "another").claim(10)
        assert freed
    assert {(message.id, message.attempts, message.prior_tokens) for message in freed.messages} == {
        (1, 4, (TOKEN,)),
        (2, 4, (TOKEN,)),
    }
