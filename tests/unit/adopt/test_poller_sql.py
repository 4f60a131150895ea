"""A claim's condition is that of the query with which it picks its rows."""

import pytest

from relay.adopt.bridge.poller_sql import query_clauses, update_clauses
from relay.errors import UsageError

JOBS = ("public", "jobs")
QUERY = "select id from jobs where sent_at is null order by id limit 10 for update skip locked"


def clauses_of(source):
    return query_clauses(source, JOBS, lambda columns: "id" in columns)


@pytest.mark.parametrize(
    "claim",
    [
        f"update jobs set owner = 1 where id in ({QUERY}) and tries < 5 returning *",
        f"UPDATE public.jobs AS j SET owner = 1 WHERE j.tries < 5 AND j.id = ANY(ARRAY({QUERY}))",
        f"update jobs set owner = 1 where id in ({QUERY.replace('id', 'id AS pk', 1)}) and tries < 5",
        f"delete from jobs where id = ({QUERY}) and jobs.tries < 5 returning *",
        f"with n as materialized ({QUERY}) update jobs set owner = 1 from n where jobs.id = n.id and tries < 5",
        f"WITH next AS ({QUERY}) UPDATE jobs AS j SET owner = 1 FROM next AS n WHERE j.id = n.id AND j.tries < 5",
        f"with next as ({QUERY}) delete from jobs where id in (select id from next) and tries < 5",
        f"update jobs j set owner = 1 from ({QUERY}) as s where j.id = s.id and j.tries < 5",
        f"with c as (delete from jobs where id in ({QUERY}) and tries < 5 returning *) select * from c order by id",
        f"BEGIN; delete from jobs using ({QUERY}) s where s.id = jobs.id and tries < 5; COMMIT;",
    ],
)
def test_a_claim_gives_its_query_and_its_own_terms(claim):
    clauses = clauses_of(claim)
    assert (clauses["where"], clauses["order"]) == ("sent_at is null and tries < 5", "by id")


@pytest.mark.parametrize(
    "condition",
    [
        "parent_id in (select id from public.jobs p where p.sent)",
        "id = (select min(p.id) from public.jobs p)",
        "id not in (select id from public.holds)",
        "id in (select id from public.ready)",
        "account_id in (select account_id from public.jobs p where p.is_last)",
        "id in (select parent_id as id from public.jobs p where p.sent)",
        "(id,) in (select id from public.jobs p)",
    ],
)
def test_another_subquery_stays_in_the_condition(condition):
    assert clauses_of(f"update jobs set owner = 1 where {condition}")["where"] == condition


@pytest.mark.parametrize("condition", ["delete = false", "tags = array [1]", "at < timestamp with time zone 'epoch'"])
def test_a_bare_condition_is_no_log_line(condition):
    assert clauses_of(condition) == {"where": condition}


@pytest.mark.parametrize(
    "statement",
    [
        f"with n as ({QUERY}) update jobs set owner = 1 from n where jobs.id = n.id and n.rank = 1",
        f"with n as ({QUERY}) select * from n where id > 5",
        f"with a as (select 1), n as ({QUERY}) delete from jobs where id in (select id from n)",
        "update jobs set owner = 1 from accounts a where a.id = jobs.account_id",
        f"{QUERY}; delete from jobs",
        "with n as (select * from jobs where is_last) delete from jobs using n where jobs.account_id = n.account_id",
        "with n as (select parent_id as id from jobs) delete from jobs using n where jobs.id = n.id",
        "sent_at is null and id in select id from jobs where tries < 3",
    ],
)
def test_a_statement_whose_meaning_would_change_is_refused(statement):
    with pytest.raises(UsageError):
        clauses_of(statement)


def test_an_update_gives_only_its_assignments():
    update = f"with n as ({QUERY}) update jobs set late = a is distinct from b from n where jobs.id = n.id"
    assert update_clauses(update, JOBS)["set"] == "late = a is distinct from b"


@pytest.mark.parametrize(
    "statement",
    [
        "with a as (insert into archive select * from jobs where id = $1) delete from jobs where id = $1",
        "with d as (delete from jobs where id = $1 returning *) insert into archive select * from d",
        "insert into archive (id) values ($1); delete from jobs where id = $1",
        "delete from jobs where id = $1; insert into archive (id) values ($1)",
        "call archive($1); delete from jobs where id = $1",
    ],
)
def test_a_deletion_does_not_lose_the_write_that_archives_its_row(statement):
    with pytest.raises(UsageError):
        update_clauses(statement, JOBS)


@pytest.mark.parametrize(
    "line",
    [
        "D, [2026-05-04T10:00:00.1 #12] DEBUG -- :   Job Load (0.4ms)  {}\n  ↳ app/jobs/poller.rb:7:in 'call'",
        "2026-05-04T10:00:00.1Z DEBUG 4711 --- [scheduling-1] org.hibernate.SQL : {}",
        "shop=> {};",
        "{} -- select only the unsent rows",
    ],
)
def test_the_rest_of_a_log_line_is_ignored(line):
    assert clauses_of(line.format("select * from jobs where sent_at is null"))["where"] == "sent_at is null"
