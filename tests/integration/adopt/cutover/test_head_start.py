"""New jobs of a share wait for a relay, for a moment. The contract suite tries that with every library."""

from __future__ import annotations

import random
from collections.abc import Iterator
from contextlib import closing
from typing import Any, NamedTuple

import psycopg
import pytest
from psycopg.conninfo import make_conninfo

from relay.adopt.cutover import head_start, steps
from relay.adopt.cutover.renewal import HeadStart
from relay.adopt.cutover.status import read_status
from relay.adopt.cutover.steps import roll_back
from relay.adopt.library import Library
from relay.adopt.testing.mover import SteppedMover
from relay.config.adoptions import AdoptionSettings
from relay.config.load import load
from relay.database.connection import Database
from tests.harness.cutover import Cutover
from tests.harness.facts import Facts
from tests.harness.outbox import Outbox
from tests.servers.base import wait_until

ADD = "insert into jobs (kind, payload) select 'Send', '[]' from generate_series(1, 200)"
TRIGGERS = "select count(*) from pg_trigger where tgrelid = 'jobs'::regclass"


class Half(NamedTuple):
    """A cut-over at a share of 50, with a head start of an hour."""

    cutover: Cutover
    adoption: AdoptionSettings
    database: Database

    def sql(self, text: str) -> Any:
        return self.cutover.outbox.sql(text)

    def turn_on(self, database: Database | None = None) -> list[str]:
        said: list[str] = []
        head_start.turn_on(database or self.database, self.adoption, said.append)
        return said

    def renew(self) -> None:
        HeadStart(self.adoption, self.database).renew()

    def mover(self) -> SteppedMover:
        return SteppedMover(self.adoption, self.database, wait=lambda _: True)

    def reserved(self, before: str = "select") -> int:
        """How many of 200 new jobs native workers do not see."""
        self.sql(f"delete from jobs; {before}; {ADD}")
        return int(self.sql("select count(*) from jobs where run_at > now()")[0][0])

    def age(self, by: str) -> None:
        self.sql(f"update relay.head_starts set ends = array(select e - interval '{by}' from unnest(ends) e)")


@pytest.fixture
def half(outbox: Outbox) -> Iterator[Half]:
    cutover = Cutover(outbox, {}, share=50, head_start="1h", shared_rate=1)
    with closing(Database(outbox.url, brief=True)) as database:
        yield Half(cutover, load(None, outbox.environment).adopt["jobs"], database)


def test_commands_create_and_drop_the_trigger(half: Half) -> None:
    assert "has no trigger for a head start" in half.cutover("status")
    assert "head start" not in half.cutover("set", "50")
    assert half.reserved() == 0, "no relay is alive"
    mover = half.mover()
    half.sql("delete from jobs")
    mover.round()
    reserved = half.reserved()
    assert 70 < reserved < 130
    half.sql("delete from jobs where run_at <= now()")
    half.sql("update relay.delayed_jobs set due_at = due_at - interval '1 s'")
    assert (mover.round(), mover.moved) == (0, reserved), "in one batch, and without a pause"
    assert half.cutover.outbox.count("run_at is null") == reserved
    half.age("1h")
    assert half.reserved() == 0, "the relay has died"
    half.cutover("rollback", "--yes")
    assert half.sql(TRIGGERS) == [(0,)]


def test_jobs_that_native_workers_see_move_in_small_batches(half: Half) -> None:
    half.sql(ADD)
    mover = half.mover()
    assert 0 < mover.round() <= Library.small_batch
    assert mover.moved == Library.small_batch
    half.database.query("select pg_stat_force_next_flush()")
    steps.set_share(half.database, "jobs", 100, step="set")
    assert mover.round() > 0, "at 100 they are not stopped yet"
    assert mover.moved == 2 * Library.small_batch


def test_pause_at_a_low_rate_does_not_outlast_the_head_start(half: Half) -> None:
    half.sql(ADD)
    assert half.adoption.cutover is not None
    brief = half.adoption.model_copy(update={"cutover": half.adoption.cutover.model_copy(update={"head_start": 3.0})})
    mover = SteppedMover(brief, half.database, wait=lambda _: True)
    assert mover.round() <= 1
    assert mover.moved == 1


def test_no_job_passes_an_earlier_one_of_its_key(half: Half) -> None:
    """While relays renew the head start, and when the share falls."""
    half.turn_on()
    for share in (100, 100, 1):
        steps.set_share(half.database, "jobs", share, step="set")
        half.renew()
        half.cutover.add(3)
        half.age("20 min")
        half.sql("update jobs set run_at = run_at - interval '20 min'")
    assert [number for (number,) in half.sql("select id from jobs order by run_at, id")] == list(range(1, 10))
    assert half.sql("select share, cardinality(ends) from relay.head_starts") == [(100, 2)]
    half.age("1h")
    half.renew()
    assert half.reserved() < 10


def test_a_full_relay_reserves_nothing(half: Half) -> None:
    half.turn_on()
    half.sql("update relay.sinks set paused_at = now(), paused_reason = 'test'")
    half.mover().round()
    assert half.reserved() == 0


def test_jobs_that_go_back_keep_their_time(half: Half) -> None:
    half.sql(ADD)
    half.turn_on()
    half.mover().round()
    assert roll_back(half.database, half.adoption, "main", on_notice=print, advance=print).back == Library.small_batch
    assert half.sql("select count(*), count(distinct run_at) from jobs") == [(200, 1)]


def test_rights_and_a_producer_never_fails(half: Half) -> None:
    url = half.cutover.outbox.url
    producer, worker = (f"{role}_{random.getrandbits(40)}" for role in ("producer", "worker"))
    half.sql(f"create role {producer} login; create role {worker} login password 'x' in role relay_worker")
    half.sql(f"grant select, insert, update, delete on jobs to {producer}, {worker}")
    # A function that somebody made before must not keep its owner.
    half.sql("create function relay_head_start_jobs() returns trigger language plpgsql as 'begin end'")
    half.sql(f"alter function relay_head_start_jobs owner to {producer}")
    with closing(Database(make_conninfo(url, user=worker, password="x"), brief=True)) as database:
        warning, statements, _ = half.turn_on(database)
        assert warning == Facts("owner ... table")
        half.sql(statements)
        (grant,) = half.turn_on(database)
    assert producer in grant
    owner = "select pg_get_userbyid(proowner) = current_user, prosecdef from pg_proc where proname ~ '^relay_head'"
    assert half.sql(owner) == [(True, False)]
    half.renew()
    assert half.reserved(f"set role {producer}") == 0
    half.sql(grant.partition("you run: ")[2])
    assert half.reserved(f"set role {producer}") > 70
    with psycopg.connect(url) as other:
        other.execute("lock table relay.head_starts")
        half.cutover.add(1)
    half.age("-1 day")
    assert half.reserved() == 0, "no relay can delay jobs for longer than the trigger says"
    assert half.reserved("drop schema relay cascade") == 0


def test_a_table_that_allows_none_is_told(half: Half) -> None:
    half.sql("alter table jobs alter run_at type timestamptz(0), add unique (kind, run_at)")
    assert half.turn_on() == [Facts("0 % ... run_at ... unique index ... head_start_by")]
    assert half.sql(TRIGGERS) == [(0,)]


def test_a_share_of_100_has_a_head_start_and_a_measured_share(half: Half) -> None:
    half.cutover("set", "100")
    mover = half.mover()
    mover.round()
    assert half.reserved() == 200
    half.sql("delete from jobs where id % 4 = 0")  # As if native workers had run these.
    while half.cutover.native():
        mover.round()

    def measured() -> int | None:
        return read_status(half.database, half.adoption).measured_share

    wait_until(lambda: measured() == 75, interval=0.2, what="PostgreSQL's count of inserts")
    assert "relays take 100 % (measured: about 75 %)" in half.cutover("status")
