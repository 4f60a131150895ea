"""Claims of rows that look for free messages at the same moment: no message is in two of them.

Nothing marks a claimed row, and a lock that was given up leaves no trace; so what one claim finds may have been claimed
by another since its statement began. The same could go wrong with whatever else happens between a statement's snapshot
and its locks: a row that is changed (tested below), a claim that is settled, released, reaped.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import psycopg
import pytest

from relay.admin import reshard
from relay.admin.apply import apply
from relay.claims.claim import Claim
from relay.claims.row_queue import RowQueue
from relay.config.load import load
from relay.config.settings import SinkSettings
from relay.database.connection import Database
from sinks.base import DELIVERED
from tests.harness.functions import rewrite
from tests.servers.base import wait_until
from tests.servers.pgbouncer import run_pgbouncer

CONFIGURATION = """
[sinks.main]
type = "memory"
batch_messages = 5
[[routes]]
kind = "*"
sink = "main"
"""
SLOW = "the slow one"
WAIT = f"""
create function public.wait_after_the_snapshot() returns boolean language plpgsql as $$
begin
  if current_setting('application_name') = '{SLOW}' then
    perform pg_advisory_lock_shared(1);
    perform pg_advisory_unlock_shared(1);
  end if;
  return true;
end
$$
"""
NO_SECOND_LOOK = ("and c.token <> all (v_known)", "and false")

TWICE = "select id from (select unnest(ids) as id from relay.claims) claimed group by id having count(*) > 1"


@dataclass
class Race:
    """A claim that is held up between its snapshot and its locks, while the caller does something else."""

    url: str
    settings: SinkSettings
    holder: psycopg.Connection[Any]

    def sql(self, text: str, *parameters: Any) -> list[tuple[Any, ...]]:
        with psycopg.connect(self.url, autocommit=True) as conn:
            cursor = conn.execute(text.encode(), parameters or None)
            return cursor.fetchall() if cursor.description else []

    def insert(self, messages: int) -> None:
        self.sql(
            "insert into relay.outbox (kind, payload) select 'made', to_json(n) from generate_series(1, %s) n", messages
        )

    def claims(self, name: str = "a quick one") -> RowQueue:
        return RowQueue(Database(self.url, name=name), self.settings, name)

    @contextmanager
    def held_up(self) -> Iterator[Future[Claim | None]]:
        """The claim that the slow one makes, in the middle of it; it goes on at the end of the block."""
        self.holder.execute("select pg_advisory_lock(1)")
        with closing(self.claims(SLOW)) as slow, ThreadPoolExecutor(1) as pool:
            claim = pool.submit(slow.claim, 5)
            try:
                wait_until(lambda: self.sql("select 1 from pg_locks where locktype = 'advisory' and not granted"))
                yield claim
            finally:
                self.holder.execute("select pg_advisory_unlock(1)")

    def claimed(self) -> list[int]:
        return [id for (id,) in self.sql("select unnest(ids) from relay.claims order by 1")]


@pytest.fixture
def race(relay_database_url: str, tmp_path: Path) -> Iterator[Race]:
    rewrite(
        relay_database_url,
        "take_rows",
        ("and r.id >= v_first and", "and r.id >= v_first and (select public.wait_after_the_snapshot()) and"),
    )
    with psycopg.connect(relay_database_url, autocommit=True) as holder:
        holder.execute(WAIT.encode())
        yield Race(relay_database_url, configured(relay_database_url, tmp_path), holder)


def configured(url: str, folder: Path) -> SinkSettings:
    (folder / "relay.toml").write_text(CONFIGURATION)
    settings = load(folder / "relay.toml", {"RELAY_DATABASE_URL": url})
    with closing(Database(url)) as database:
        apply(database, settings)
    return settings.sinks["main"]


def ids_of(claim: Claim | None) -> list[int]:
    return claim.ids if claim else []


def test_what_was_claimed_since_the_statement_began_is_left_out(race: Race) -> None:
    race.insert(5)
    with closing(race.claims()) as quick:
        with race.held_up() as slow:
            assert quick.claim(3)
        assert ids_of(slow.result()) == [4, 5]
    assert race.claimed() == [1, 2, 3, 4, 5]


def test_who_waits_for_the_claims_of_a_paused_sink_sees_one_that_is_under_way(race: Race) -> None:
    def stop_waiting(notice: str) -> None:
        raise InterruptedError(notice)

    race.insert(5)
    with closing(Database(race.url)) as database, race.held_up():
        race.sql("update relay.sinks set paused_at = now(), paused_reason = 'a test'")
        with pytest.raises(InterruptedError, match="waiting for transactions"):
            reshard.wait(database, "main", on_notice=stop_waiting, writers=False)


def test_without_the_second_look_both_claim_it(race: Race) -> None:
    """So the test above does force what it is about."""
    rewrite(race.url, "take_rows", NO_SECOND_LOOK)
    race.insert(5)
    with closing(race.claims()) as quick:
        with race.held_up() as slow:
            assert quick.claim(3)
        assert ids_of(slow.result()) == [1, 2, 3, 4, 5]
    assert race.claimed() == [1, 1, 2, 2, 3, 3, 4, 5]


def test_who_comes_too_late_for_all_that_it_wanted_looks_again(race: Race) -> None:
    race.insert(8)
    with closing(race.claims()) as quick:
        with race.held_up() as slow:
            assert quick.claim(5)
        assert ids_of(slow.result()) == [6, 7, 8]
    assert race.claimed() == [1, 2, 3, 4, 5, 6, 7, 8]


def release(race: Race, claims: RowQueue, claim: Claim) -> None:
    claims.release(claim, unknown=False, reason=None)


def release_unknown(race: Race, claims: RowQueue, claim: Claim) -> None:
    claims.release(claim, unknown=True, reason="no answer")


def change_payload(race: Race, claims: RowQueue, claim: Claim) -> None:
    claims.release(claim, unknown=False, reason=None)
    race.sql("update relay.outbox set payload = '\"new\"' where id <= 2")


def deliver(race: Race, claims: RowQueue, claim: Claim) -> None:
    claims.settle(claim, claims.decide(claim, [DELIVERED] * len(claim.messages)))


@pytest.mark.parametrize("change", [release, release_unknown, change_payload, deliver])
def test_a_row_that_was_claimed_and_changed_meanwhile_is_claimed_as_it_is_now(
    race: Race, change: Callable[[Race, RowQueue, Claim], None]
) -> None:
    """Or by the next claim: the old version of a row, without the token of the claim that had it, must not be sent."""
    race.insert(4)
    with closing(race.claims()) as quick:
        with race.held_up() as slow:
            claim = quick.claim(2)
            assert claim
            assert claim.ids == [1, 2]
            change(race, quick, claim)
        found = slow.result()
        assert found
        later = quick.claim(5)
        assert race.claimed() == sorted(found.ids + ids_of(later))
    messages = {message.id: message for one in (found, later) if one for message in one.messages}
    assert messages.keys() == ({3, 4} if change is deliver else {1, 2, 3, 4})
    assert all(bool(messages[id].prior_tokens) == (change is release_unknown) for id in messages if id <= 2)
    assert all((messages[id].payload == b'"new"') == (change is change_payload) for id in messages if id <= 2)


def test_a_pause_during_a_claim_stops_it(race: Race) -> None:
    race.insert(5)
    with race.held_up() as slow:
        race.sql("update relay.sinks set paused_at = now(), paused_reason = 'a test'")
    assert race.claimed() == ids_of(slow.result()) == []


TAKE = "select relay.take_{}(gen_random_uuid(), 'main', 'w', 30, 5, 1000, false, false, null, 0, '{{}}', 0, 0{})"


@pytest.mark.parametrize(
    "call",
    [
        "select relay.newly_claimed('main', '{}')",
        TAKE.format("rows", ""),
        TAKE.format("shards", ", '{}', 0, only_shards => '{0}'"),
    ],
)
def test_only_where_each_look_sees_what_was_committed_before(race: Race, call: str) -> None:
    """A session with another isolation level would find nothing new: it is refused."""
    race.insert(1)
    with psycopg.connect(race.url) as conn:
        conn.isolation_level = psycopg.IsolationLevel.SERIALIZABLE
        with pytest.raises(psycopg.errors.ActiveSqlTransaction, match="expected isolation level read committed"):
            conn.execute(call)


@pytest.mark.parametrize("pooler", [False, pytest.param(True, marks=pytest.mark.system)])
def test_many_at_once_never_hold_a_message_twice(relay_database_url: str, tmp_path: Path, pooler: bool) -> None:
    """Also behind a pooler, and where the database has another isolation level for who does not say."""
    database = relay_database_url.rpartition("/")[2]
    with psycopg.connect(relay_database_url, autocommit=True) as conn:
        conn.execute(f"alter database {database} set default_transaction_isolation = 'serializable'".encode())
        conn.execute(
            "insert into relay.outbox (sink, kind, payload) select 'main', 'made', '1' from generate_series(1, 300)"
        )
    settings = configured(relay_database_url, tmp_path)

    def work(url: str, seed: int) -> int:
        chance, delivered = random.Random(seed), 0
        with closing(RowQueue(Database(url), settings, f"worker {seed}")) as claims:
            while True:
                claim = claims.claim(chance.randint(1, 5))
                if claim is None:
                    return delivered
                with psycopg.connect(relay_database_url, autocommit=True) as conn:
                    assert not conn.execute(TWICE).fetchall()
                if chance.random() < 0.6:
                    claims.release(claim, unknown=chance.random() < 0.3, reason=None)
                else:
                    claims.settle(claim, claims.decide(claim, [DELIVERED] * len(claim.messages)))
                    delivered += len(claim.ids)

    with ExitStack() as stack:
        url = relay_database_url
        if pooler:
            url, _ = stack.enter_context(run_pgbouncer("1.26", url, pool_size=8))
        with ThreadPoolExecutor(8) as pool:
            delivered = sum(pool.map(lambda seed: work(url, seed), range(8)))
    assert delivered == 300
