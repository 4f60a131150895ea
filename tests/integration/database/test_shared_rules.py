"""Rules that several callers share, or that have to stand twice: all give the same answer."""

from contextlib import closing
from uuid import uuid4

import psycopg
import pytest

from relay.basics.statements import statement
from relay.database import migrations
from sinks.basics.patterns import like, matches
from tests.harness.old_schemas import old_schema
from tests.harness.ordered import ordered_sink

ID = uuid4()
CALLS = {
    "relay.cancel('d')": False,
    "relay.reschedule('d', null)": False,
    f"relay.cancel_task('{ID}')": False,
    f"relay.cancel_job('{ID.hex[:24]}')": False,
    f"relay.reschedule_job('{ID.hex[:24]}', null)": False,
    "cardinality(relay.lock_all('d', null))": None,
    f"cardinality(relay.lock_job('{ID.hex[:24]}'))": 0,
}
"""Each way to change the message of `WRITE`, with its answer if it is too late."""
WRITE = f"""
insert into relay.outbox (sink, kind, payload, message_id, dedupe_key, headers)
values ('a,b', 'k', '1', '{ID}', 'd', '{{"sidekiq": {{}}, "celery": {{"client": 1}}}}')
"""
TOO_LATE = {
    "claimed": "insert into relay.claims (token, sink, worker, claimed_at, locked_until, ids)"
    " select gen_random_uuid(), sink, 'w', now(), 'infinity', array[id] from relay.outbox where sink = 'b'",
    "in doubt": "update relay.outbox set prior_tokens = array[gen_random_uuid()] where sink = 'b'",
    "partly delivered": "delete from relay.outbox where sink = 'b'",
    "delivered": "delete from relay.outbox",
}


@pytest.fixture
def conn(relay_database_url):
    with psycopg.connect(relay_database_url, autocommit=True) as one:
        one.execute("insert into relay.sinks (name, shards) values ('a', 7), ('b', 0)")
        yield one


@pytest.mark.parametrize("change", TOO_LATE.values(), ids=TOO_LATE)
def test_too_late_to_change(conn, relay_database_url, change):
    conn.execute(WRITE)
    with psycopg.connect(relay_database_url) as caller:
        for call in CALLS:
            assert caller.execute(f"select {call}").fetchone()[0], call
            caller.rollback()
        conn.execute(change)
        assert {call: caller.execute(f"select {call}").fetchone()[0] for call in CALLS} == CALLS
        assert caller.execute("select from pg_cursors where name <> ''").rowcount == 0
        conn.execute("select from relay.outbox for update nowait")  # The caller has kept no lock.


def test_an_isolation_level_that_cannot_see_new_claims(conn):
    conn.execute(WRITE)
    conn.execute("set default_transaction_isolation = 'repeatable read'")
    for call in CALLS:
        if "cancel_task" in call:
            assert conn.execute(f"select {call}").fetchone() == (None,)
        else:
            with pytest.raises(psycopg.errors.ActiveSqlTransaction):
                conn.execute(f"select {call}")


def test_a_role_with_grants_of_its_own_gets_the_shared_functions(database_url):
    files, role = migrations.migrations(), f"own_{uuid4().hex}"
    with closing(psycopg.connect(database_url)) as conn:  # Nothing is committed, so no role stays behind.
        conn.execute(old_schema(37))
        conn.execute(f"create role {role}; grant usage on schema relay to {role}")
        for objects in ("tables", "functions"):
            conn.execute(f"grant all on all {objects} in schema relay to {role}")
        conn.execute(migrations.script(files[37:]).encode())
        conn.execute(f"set role {role}; {WRITE}")
        assert conn.execute("select cardinality(relay.lock_all('d', null))").fetchone() == (2,)
        assert conn.execute(statement("admin/reshard/end"), {"sink": "a", "shards": 4}).fetchone() == (False, False)
        assert conn.execute(statement("admin/source_tables/note_triggers")).fetchone() == (True,)


@pytest.mark.parametrize("columns", ["", "(sink, kind, key, payload)"], ids=["table", "columns"])
def test_a_writer_with_grants_of_its_own_keeps_writing_to_a_strict_sink(database_url, columns):
    role = f"own_{uuid4().hex}"
    with closing(psycopg.connect(database_url)) as conn:  # Nothing is committed, so no role stays behind.
        conn.execute(old_schema(2))
        conn.execute("insert into relay.sinks (name, shards, strict) values ('a', 2, true)")
        conn.execute(f"create role {role}; grant usage on schema relay to {role}")
        conn.execute(f"grant insert {columns} on relay.outbox to {role}")
        conn.execute(migrations.script(migrations.migrations()[2:]).encode())
        conn.execute(f"set role {role}")
        assert conn.execute("insert into relay.outbox (sink, kind, key, payload) values ('a', 'k', 'k', '1')").rowcount


def test_the_compiled_trigger_chooses_the_shard_of_shard_of(conn):
    conn.execute("""
        insert into relay.outbox (sink, kind, payload, key)
        select sink, 'k', '1', key from unnest(array['a', 'b', 'a,b', 'b,a']) sink, generate_series(1, 100) n,
                                        unnest(array[n::text, null]) key
    """)
    found = conn.execute("""
        select distinct o.shard, relay.shard_of(o.key, o.message_id, s.shards)
          from relay.outbox o join relay.sinks s on s.name = o.sink
    """)
    assert set(found) == {(shard, shard) for shard in range(7)}


def test_patterns_mean_the_same_in_sql_and_python(conn):
    texts = ["a", "A", "ab", "a.b", "a*", "a?", "*", "a%", "a_", "a\\", "a\\*", "[ab]", "[!b]", "a]", "aé", "a\n"]
    conn.execute("insert into relay.routes (kind, sink) select unnest(%s::text[]), 'a'", [texts])
    query = """
        select kind, name, kind_like, relay.like_of(kind), name like kind_like
          from relay.routes, unnest(%s::text[]) name
    """
    assert set(conn.execute(query, [texts])) == {
        (pattern, name, like(pattern), like(pattern), matches(pattern, name)) for pattern in texts for name in texts
    }


def test_sizes_are_the_same_in_sql_and_python(relay_database_url):
    with closing(ordered_sink(relay_database_url, shards=1)) as sink:
        sink.insert(None, "é", payload='"é"', headers='{"a":"é"}')
        sink.insert("compressed", payload=f'"{"x" * 50_000}"')
        sink.insert("binary", payload=None, body=b"\0\xff")
        worker = sink.worker()
        rows = worker.claim(10).rows
        cheap = dict(sink.sql("select id, relay.size_of(key, payload, body, headers, false) from relay.outbox"))
        assert len(rows) == 4
        for row in rows:
            place = {"sink": "main", "shard": 0, "id": row.id}
            assert worker.database.query(statement("claims/claims/read_size"), place) == [(row.size,)]
            assert 0 <= cheap[row.id] - row.size <= 4


def test_the_limit_of_a_stuck_key_is_the_same_in_sql_and_python(relay_database_url):
    with closing(ordered_sink(relay_database_url, shards=1)) as sink:
        ids = sink.insert("k", "k", "k")
        stick = "insert into relay.stuck_keys (sink, key_hash, key, upto) values (%s, relay.hash_of(%s, null), %s, %s)"
        sink.sql(stick, "main", "k", "k", ids[1])
        claim = sink.worker().claim(10)
        assert (claim.ids, [row.id for row in claim.waiting]) == (ids[:2], ids[2:])
        assert sink.sql("select ids from relay.claims") == [(ids[:2],)]
