"""All that the schema has, read from PostgreSQL's catalog: what is new is refused here until it is safe, and listed.

What an attacker does with what is allowed: the other files of this folder.
"""

from __future__ import annotations

import pytest

from tests.security.roles import World
from tests.servers.postgres import every_postgres

pytestmark = every_postgres

FUNCTION = """
    select p.oid::regprocedure::text as name, p.*
      from pg_proc p where p.pronamespace = 'relay'::regnamespace
"""
FIXED = "coalesce(p.proconfig @> array['search_path=pg_catalog, pg_temp'], false)"

PUBLIC_MAY_CALL = {
    # These work out a value from their arguments.
    "relay.hash_of(text,uuid)",
    "relay.bucket_of(text,text,uuid)",
    "relay.names_sinks(text)",
    "relay.as_json(bytea)",
    "relay.schema_version()",
    "relay.keyless_tables()",
    "relay.unnamed_headers()",
    # These insert as the caller, who needs the right to.
    "relay.publish(text,json,text,jsonb,uuid,text,timestamp with time zone)",
    "relay.enqueue(text,json,timestamp with time zone,integer,text,jsonb,text,text,"
    "timestamp with time zone,text,interval)",
}
PUBLIC_MAY_READ = ("listeners", "notify_budget")
"""Inserts read them. They tell whether relays listen and writers notify, which any role can see by listening too."""
WRITERS_MAY_ATTACH = {"relay.capture()", "relay.accept_debezium()", "relay.shadow_job()", "relay.wake_adoption()"}
WRITERS_MAY_CALL = {
    "relay.cancel(text,text)",
    "relay.cancel_job(text)",
    "relay.cancel_kind(text,text,text)",
    "relay.cancel_task(uuid)",
    "relay.job_state(uuid)",
    "relay.reschedule_kind(text,text,timestamp with time zone,text)",
    "relay.find_job(text)",
    "relay.has_scheduled_jobs()",
    "relay.is_key_waiting(text,text)",
    "relay.is_unattended()",
    "relay.note_source_tables()",
    "relay.wake_adoption()",
    "relay.store_failure(text,text,text,uuid,text,text,json,bytea,text,jsonb,timestamp with time zone,interval,"
    "boolean,boolean,boolean,boolean,integer)",
    "relay.reschedule_job(text,timestamp with time zone)",
    "relay.reschedule(text,timestamp with time zone,text)",
}
"""These run as the owner."""
CONSUMERS_MAY_CALL = {"relay.first_delivery(text,text)", "relay.first_delivery(text,text,interval)"}
WRITERS_COLUMNS = {
    "sink", "kind", "key", "payload", "body", "headers", "message_id", "run_at", "max_attempts", "dedupe_key",
    "expires_at", "on_duplicate", "max_wait", "priority",
}  # fmt: skip
VIEWERS_TABLES = {
    "migrations", "sinks", "routes", "handovers", "claims", "stuck_keys", "destinations", "paces",
    "live_relays", "figures", "figures_minutes", "cutovers", "cutover_log", "native_sessions", "audit",
    "cutover_samples", "running_jobs", "schedule_pauses", "source_tables", "triggered_tables", "adoption_owners",
    "message_id_styles",
}  # fmt: skip


def names(world: World, query: str) -> set[str]:
    return {str(row[0]) for row in world.rows(query)}


def test_what_runs_as_the_owner_has_a_fixed_path_and_meets_only_types_of_postgresql(world: World) -> None:
    """An argument, or a column of a table that somebody else attaches it to, could bring code of its own."""
    definers = f"select f.name from ({FUNCTION}) f where f.prosecdef"
    assert names(world, definers), "some functions do"
    free = f"select f.name from ({FUNCTION}) f, lateral (select f.*) p where f.prosecdef and not {FIXED}"
    assert names(world, free) == set()
    foreign = f"""
        select f.name from ({FUNCTION}) f cross join unnest(f.proargtypes) a join pg_type t on t.oid = a
         where f.prosecdef and (t.typnamespace <> 'pg_catalog'::regnamespace or t.typtype <> 'b')
    """
    assert names(world, foreign) == set()
    attachable = f"""
        select f.name from ({FUNCTION}) f
         where f.prosecdef and f.prorettype in ('trigger'::regtype, 'event_trigger'::regtype)
           and exists (select from aclexplode(coalesce(f.proacl, acldefault('f', f.proowner))) g
                        where g.grantee <> f.proowner)
    """
    assert names(world, attachable) == {"relay.wake_adoption()"}
    reads_rows = r"select prosrc ~* '\m(new|old|execute)\M' from pg_proc where oid = 'relay.wake_adoption'::regproc"
    assert world.rows(reads_rows) == [(False,)]


def test_every_name_in_a_function_means_postgresql_s_own(world: World) -> None:
    """By a fixed path or a body that was parsed when it was made. What has neither is tried in `test_decoys.py`."""
    free = f"select f.name from ({FUNCTION}) f, lateral (select f.*) p where not {FIXED} and p.prosqlbody is null"
    assert names(world, free) == {"relay.route()"}


def test_who_may_call_what(world: World) -> None:
    granted = f"""
        select f.name, coalesce(r.rolname, 'public')
          from ({FUNCTION}) f
         cross join aclexplode(coalesce(f.proacl, acldefault('f', f.proowner))) g
          left join pg_roles r on r.oid = g.grantee
         where g.grantee <> f.proowner
    """
    rows = world.rows(granted)
    assert {name for name, role in rows if role == "public"} == PUBLIC_MAY_CALL
    trigger = names(world, f"select f.name from ({FUNCTION}) f where f.prorettype = 'trigger'::regtype")
    assert {name for name, role in rows if name in trigger} == WRITERS_MAY_ATTACH
    groups = {f"relay_{name}" for name in ("writer", "worker", "viewer", "operator", "consumer")}
    assert {role for _, role in rows} == {"public", *groups}
    assert {name for name, role in rows if role == "relay_consumer"} == CONSUMERS_MAY_CALL
    assert {str(name).partition("(")[0] for name, role in rows if role == "relay_viewer"} == {"relay.like_of"}
    assert {str(name).partition("(")[0] for name, role in rows if role == "relay_operator"} == {
        f"relay.{name}"
        for name in ("like_of", "matches", "unclaimed", "newly_claimed", "withdraw", "set_run_at", "run_schedule")
    }
    definers = names(world, f"select f.name from ({FUNCTION}) f where f.prosecdef")
    others = {name for name, role in rows if name in definers and role not in ("relay_worker", "relay_consumer")}
    assert others == WRITERS_MAY_CALL | {"relay.run_schedule(text,text)"}


def test_who_may_do_what_to_tables(world: World) -> None:
    granted = """
        select c.relname, coalesce(r.rolname, 'public'), g.privilege_type, g.is_grantable
          from pg_class c
         cross join aclexplode(c.relacl) g left join pg_roles r on r.oid = g.grantee
         where c.relnamespace = 'relay'::regnamespace and g.grantee <> c.relowner
    """
    rows = world.rows(granted)
    assert {row for row in rows if row[1] in ("public", "relay_consumer") or row[3]} == {
        (name, "public", "SELECT", False) for name in PUBLIC_MAY_READ
    }
    assert {row[:3] for row in rows if row[1] == "relay_writer"} == {
        ("debezium_outbox", "relay_writer", "INSERT"),
        ("head_starts", "relay_writer", "SELECT"),
        ("own_delayed_jobs", "relay_writer", "INSERT"),
        ("own_reserved_jobs", "relay_writer", "SELECT"),
        ("own_reserved_jobs", "relay_writer", "DELETE"),
        ("outbox_id_seq", "relay_writer", "USAGE"),
    }
    changes = {row[2] for row in rows if row[1] == "relay_worker"} - {"SELECT", "INSERT", "UPDATE", "DELETE", "USAGE"}
    assert changes == set(), "a trigger, a reference or a truncation is the owner's"
    columns = """
        select c.relname, a.attname, r.rolname, g.privilege_type
          from pg_class c join pg_attribute a on a.attrelid = c.oid
         cross join aclexplode(a.attacl) g join pg_roles r on r.oid = g.grantee
         where c.relnamespace = 'relay'::regnamespace and r.rolname not in ('relay_viewer', 'relay_operator')
    """
    allowed = [
        *(("outbox", name) for name in WRITERS_COLUMNS),
        *(("shadow_jobs", name) for name in ("adoption", "source", "job")),
    ]
    audited = ("os_user", "host", "run", "command", "filter", "changed", "reason")
    assert set(world.rows(columns)) == {
        *((*column, "relay_writer", "INSERT") for column in allowed),
        *(("audit", name, "relay_worker", "INSERT") for name in audited),
        *(
            ("own_reserved_jobs", name, role, "UPDATE" if name == "reserved_at" else "INSERT")
            for name in ("adoption", "source", "job_id", "job", "reserved_at")
            for role in ("relay_writer", "relay_worker")
        ),
    }
    assert {row[2] for row in rows if row[0] == "audit"} == {"SELECT"}, "nobody rewrites the audit log"
    of_actions = {row[2] for row in rows if row[:2] == ("actions", "relay_worker")}
    assert of_actions == {"SELECT", "DELETE"}, "else an operator resumes what a worker chose"


def test_a_viewer_only_reads_and_an_operator_changes_little(world: World) -> None:
    def rights(role: str) -> set[tuple[object, ...]]:
        """Table, right, and column unless it is the whole table."""
        query = """
            select c.relname, g.privilege_type, null from pg_class c, aclexplode(c.relacl) g
             where c.relnamespace = 'relay'::regnamespace and g.grantee = %s::regrole
             union all
            select c.relname, g.privilege_type, a.attname from pg_class c, pg_attribute a, aclexplode(a.attacl) g
             where c.relnamespace = 'relay'::regnamespace and a.attrelid = c.oid and g.grantee = %s::regrole
        """
        return set(world.rows(query, role, role))

    viewer, operator = rights("relay_viewer"), rights("relay_operator")
    assert {right for _, right, _ in viewer} == {"SELECT"}
    assert {table for table, _, column in viewer if column is None} == VIEWERS_TABLES
    assert {table for table, _, column in viewer if column} == {
        *("outbox", "messages", "dead", "history_batches", "schedules", "holds", "actions")
    }
    assert {column for *_, column in viewer} & {"payload", "payloads", "body", "bodies", "headers", "native"} == set()
    assert viewer <= operator
    assert {(table, right) for table, right, column in operator - viewer if column is None} == {
        *(
            (table, "SELECT")
            for table in ("outbox", "dead", "arrived", "messages", "outbox_id_seq", "holds", "actions")
        ),
        *(("ended_sessions", right) for right in ("SELECT", "INSERT", "DELETE")),
        *((table, "INSERT") for table in ("stuck_keys", "withdrawn", "actions")),
        *((table, "UPDATE") for table in ("stuck_keys", "actions")),
        *((table, "DELETE") for table in ("outbox", "dead", "arrived", "holds", "actions", "schedule_pauses")),
    }
    inserted = {table for table, right, column in operator if column and right == "INSERT"}
    assert inserted == {"outbox", "holds", "audit", "cutover_log", "schedule_pauses"}
    assert {f"{table}.{column}" for table, right, column in operator if column and right == "UPDATE"} == {
        "outbox.run_at", "outbox.due_at", "outbox.destination", "outbox.hold", "outbox.headers", "dead.shard",
        "holds.until", "sinks.paused_at", "sinks.paused_reason", "cutovers.share", "cutovers.changed_at",
        "running_jobs.cancelled_at", "outbox.expires_at", "outbox.returned_xid",
        "schedules.next_tick", "schedules.next_local", "schedules.error", "schedule_pauses.reason",
    }  # fmt: skip


def test_nothing_depends_on_what_others_own(world: World) -> None:
    """A column's type, a default, a check, an index or a view could call code of somebody else."""
    query = """
        select pg_describe_object(d.classid, d.objid, d.objsubid), pg_describe_object(d.refclassid, d.refobjid, 0)
          from pg_depend d
          left join pg_proc p on d.refclassid = 'pg_proc'::regclass and p.oid = d.refobjid
          left join pg_type t on d.refclassid = 'pg_type'::regclass and t.oid = d.refobjid
          left join pg_operator o on d.refclassid = 'pg_operator'::regclass and o.oid = d.refobjid
          left join pg_attrdef a on d.classid = 'pg_attrdef'::regclass and a.oid = d.objid
          left join pg_constraint k on d.classid = 'pg_constraint'::regclass and k.oid = d.objid
          left join pg_rewrite w on d.classid = 'pg_rewrite'::regclass and w.oid = d.objid
          left join pg_trigger g on d.classid = 'pg_trigger'::regclass and g.oid = d.objid
          join pg_class c on c.oid = coalesce(a.adrelid, k.conrelid, w.ev_class, g.tgrelid, d.objid)
         where c.relnamespace = 'relay'::regnamespace
           and coalesce(p.pronamespace, t.typnamespace, o.oprnamespace)
               not in ('pg_catalog'::regnamespace, 'relay'::regnamespace)
    """
    assert world.rows(query) == []


@pytest.mark.parametrize("role", ["creator", "nobody"])
def test_a_role_without_rights_reaches_nothing(world: World, role: str) -> None:
    """Not by name, nor by the number that PostgreSQL gives to what it cannot name."""
    query = """
        select c.relname from pg_class c
         where c.relnamespace = 'relay'::regnamespace and c.relkind in ('r', 'v', 'm', 'p', 'f')
           and (has_table_privilege(%s, c.oid, 'select, insert, update, delete, truncate, references, trigger')
                or has_any_column_privilege(%s, c.oid, 'select, insert, update, references'))
         union all
        select c.relname from pg_class c
         where c.relnamespace = 'relay'::regnamespace
           and case when c.relkind = 'S' then has_sequence_privilege(%s, c.oid, 'usage, select, update') end
    """
    name = world.names[role]
    assert sorted(world.rows(query, name, name, name)) == [(one,) for one in PUBLIC_MAY_READ]
    assert world.rows("select has_schema_privilege(%s, 'relay', 'usage, create')", name) == [(False,)]
