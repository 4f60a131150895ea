"""The grants that a cut-over prints let no role do more than it could do to the native table."""

from uuid import uuid4

import psycopg
import pytest

from tests.harness.facts import Facts

TABLE = """
create table jobs (id int generated always as identity primary key, kind text not null default 'a',
                   payload text not null default '[]', run_at timestamptz not null default now())
"""
# `anon` and `member` have no policy that lets them insert. A head start would break the policy of `signed_in`.
RIGHTS = """
alter table jobs enable row level security;
grant all on jobs to {anon}, {signed_in}, {service}, {team};
grant insert (payload) on jobs to {narrow};
alter role {service} bypassrls;
grant {team} to {member};
create policy reads on jobs for select using (true);
create policy writes on jobs for insert to {app}, {team}, {narrow} with check (true);
create policy due on jobs for insert to {signed_in} with check (run_at <= now());
create policy never on jobs as restrictive for insert to {member} with check (false);
"""
ADD = "insert into jobs (payload) values ('[]')"
FORGED_NOTE = "insert into relay.own_delayed_jobs values ('jobs', now(), '1', 'jobs', null, '2000-01-01')"
FORGERIES = (
    "insert into relay.outbox (kind, payload) values ('forged', '1')",
    "select relay.publish('forged', '1')",
    "insert into relay.own_reserved_jobs (adoption, source, job_id, job) values ('jobs', 'jobs', '1', '{}')",
    FORGED_NOTE,
)
FORGED_COPY = "insert into relay.shadow_jobs (adoption, source, job) values ('jobs', 'jobs', '')"


def add_roles(shop, *names):
    for name in names:
        role = shop.roles[name] = f"{name}_{uuid4().hex[:12]}"
        shop.sql(f"create role {role}")
        shop.stack.callback(shop.sql, f"drop owned by {role}; drop role {role}")


def able(shop, text):
    """The roles, other than the relay's, that may run a statement."""
    found = set()
    for name in shop.roles.keys() - {"mover"}:
        try:
            with shop.conn.transaction(force_rollback=True):
                shop.sql(f"set local role {shop.roles[name]}; {text}")
        except psycopg.errors.InsufficientPrivilege, psycopg.errors.WithCheckOptionViolation:
            continue
        found.add(name)
    return found


def inserted_by(shop, name, column):
    with shop.conn.transaction(force_rollback=True):
        shop.sql(f"set local role {shop.roles[name]}; {ADD}; reset role")
        return shop.value(f"select {column} from jobs")


@pytest.mark.parametrize("more", ["", pytest.param("grant insert (payload) on jobs to public", marks=pytest.mark.long)])
def test_no_role_gets_past_row_security_or_its_columns(shop, more):
    shop.create(TABLE)
    add_roles(shop, "anon", "signed_in", "service", "team", "member", "narrow")
    shop.sql(RIGHTS.format(**shop.roles) + more)
    shop.describe('kind = "kind"\nrun_at = "run_at"\nhead_start_by = "delay"')
    with (shop.folder / "relay.toml").open("a") as file:
        file.write('shadow = "marked"\n')
    producers = {"app", "signed_in", "service", "team", "narrow"}
    assert able(shop, ADD) == producers

    shop.start(0)
    assert [able(shop, text) for text in (*FORGERIES, FORGED_COPY)] == [set()] * 5

    copies = shop.owner.run("cutover", "shadow", "jobs")
    for line in (copies.stdout + copies.stderr).splitlines():
        shop.sql(line.partition("you run: ")[2] or "select")
    assert [able(shop, text) for text in (*FORGERIES, FORGED_COPY)] == [set()] * 4 + [{"app", "service"}]
    assert inserted_by(shop, "service", "(select count(*) from relay.shadow_jobs)") == 1
    shop.owner("cutover", "shadow", "jobs", "--off")

    warnings = shop.relay.run("cutover", "set", "jobs", "100").stderr
    shop.mover()
    assert (able(shop, ADD), able(shop, FORGED_NOTE)) == (producers, {"service"})
    assert {name for name in producers if inserted_by(shop, name, "run_at > now()")} == {"app", "service", "narrow"}
    for facts in ("{signed_in} ... row security", "{team} ... row security ... {member}"):
        assert warnings == Facts(facts.format(**shop.roles))
    assert shop.roles["anon"] not in warnings


@pytest.mark.parametrize(
    "limit",
    [
        "grant all on other to {app}; alter table other enable row level security;"
        "create policy own on other to {app} using (kind = 'own')",
        "grant select, insert (payload), update (payload) on other to {app}",
    ],
    ids=["row security", "columns"],
)
def test_the_rights_for_one_table_reach_no_second_one(shop, limit):
    shop.create(TABLE)
    shop.describe('kind = "kind"\nrun_at = "run_at"')
    shop.start(100)
    shop.mover()
    shop.sql(f"{TABLE.replace('jobs', 'other')}; {limit}; grant relay_writer to {{app}}".format(**shop.roles))
    for text in (FORGERIES[2], FORGED_NOTE):
        assert able(shop, text) == {"app"}
        assert able(shop, "'other'".join(text.rsplit("'jobs'", 1))) == set()
    assert shop.app.execute(FORGED_COPY).rowcount == 1
    assert shop.app.execute(FORGED_COPY.replace("'jobs', ''", "'other', ''")).rowcount == 0
    shop.sql("create trigger copy after insert on other for each row execute function relay.shadow_job('other')")
    shop.sql("alter table other alter kind set default 'own'")
    assert shop.app.execute(ADD.replace("jobs", "other")).rowcount == 1
    assert shop.value("select count(*) from relay.shadow_jobs") == 1
