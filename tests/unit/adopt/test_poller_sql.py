"""A claim's condition is that of the query with which it picks its rows."""

import pytest

from relay.adopt.bridge.poller_sql import query_clauses, update_clauses
from relay.errors import UsageError

JOBS = ("public", "jobs")
QUERY = "select id from jobs where sent_at is null order by id limit 10 for update skip locked"


@pytest.mark.parametrize(
    "claim",
    [
        f"update jobs set owner = 1 where id in ({QUERY}) and tries < 5 returning *",
        f"UPDATE public.jobs AS j SET owner = 1 WHERE j.tries < 5 AND j.id = ANY(ARRAY({QUERY}))",
        f"delete from jobs where id = ({QUERY}) and jobs.tries < 5 returning *",
        f"with n as materialized ({QUERY}) update jobs set owner = 1 from n where jobs.id = n.id and tries < 5",
        f"with next as ({QUERY}) delete from jobs where id in (select id from next) and tries < 5",
        f"update jobs j set owner = 1 from ({QUERY}) as s where j.id = s.id and j.tries < 5",
        f"with c as (delete from jobs where id in ({QUERY}) and tries < 5 returning *) select * from c order by id",
        f"BEGIN; delete from jobs using ({QUERY}) s where s.id = jobs.id and tries < 5; COMMIT;",
    ],
)
def test_a_claim_gives_its_query_and_its_own_terms(claim):
    clauses = query_clauses(claim, JOBS)
    assert (clauses["where"], clauses["order"]) == ("sent_at is null and tries < 5", "by id")


@pytest.mark.parametrize(
    "condition",
    [
        "parent_id in (select id from public.jobs p where p.sent)",
        "id = (select min(p.id) from public.jobs p)",
        "id not in (select id from public.holds)",
        "id in (select id from public.ready)",
    ],
)
def test_another_subquery_stays_in_the_condition(condition):
    assert query_clauses(f"update jobs set owner = 1 where {condition}", JOBS)["where"] == condition


@pytest.mark.parametrize("condition", ["delete = false", "tags = array [1]", "at < timestamp with time zone 'epoch'"])
def test_a_bare_condition_is_no_log_line(condition):
    assert query_clauses(condition, JOBS) == {"where": condition}


@pytest.mark.parametrize(
    "statement",
    [
        f"with n as ({QUERY}) update jobs set owner = 1 from n where jobs.id = n.id and n.rank = 1",
        f"with n as ({QUERY}) select * from n where id > 5",
        f"with a as (select 1), n as ({QUERY}) delete from jobs where id in (select id from n)",
        "update jobs set owner = 1 from accounts a where a.id = jobs.account_id",
        f"{QUERY}; delete from jobs",
    ],
)
def test_a_statement_whose_meaning_would_change_is_refused(statement):
    with pytest.raises(UsageError):
        query_clauses(statement, JOBS)


def test_an_update_gives_only_its_assignments():
    update = f"with n as ({QUERY}) update jobs set late = a is distinct from b from n where jobs.id = n.id"
    assert update_clauses(update, JOBS)["set"] == "late = a is distinct from b"
