"""What a database has in the schema "relay", in a form that two databases can compare."""

import psycopg

CATALOG = r"""
with tables as (
  select * from pg_class
   where relnamespace = 'relay'::regnamespace and relname !~ '^(ledger|history|job_ids)_(\d|default)'
), columns as (
  select t.relname, a.* from tables t join pg_attribute a on a.attrelid = t.oid
   where a.attnum > 0 and not a.attisdropped and t.relkind <> 'i'
), functions as (
  select * from pg_proc where pronamespace = 'relay'::regnamespace
)
select concat_ws(' ', 'relation', relname, relkind, relreplident,
                 (select array_agg(o order by o) from unnest(reloptions) o),
                 case relkind when 'v' then pg_get_viewdef(oid) when 'i' then pg_get_indexdef(oid)
                              when 'p' then pg_get_partkeydef(oid) end,
                 obj_description(oid, 'pg_class'), obj_description(reltype, 'pg_type'))
  from tables
 union all
select concat_ws(' ', 'column', relname, attname, format_type(atttypid, atttypmod), attnotnull, attidentity,
                 attgenerated, attstorage, attstattarget,
                 pg_get_expr(d.adbin, d.adrelid), col_description(attrelid, attnum))
  from columns left join pg_attrdef d on (d.adrelid, d.adnum) = (attrelid, attnum)
 union all
-- Only the position of claim_token depends on the first schema of a database.
select concat_ws(' ', 'order', relname, string_agg(attname, ',' order by attnum))
  from columns where attname <> 'claim_token' group by relname
 union all
select concat_ws(' ', 'sequence', seqrelid::regclass, seqstart, seqmin, seqmax)
  from pg_sequence where seqrelid in (select oid from tables)
 union all
select concat_ws(' ', 'constraint', conrelid::regclass, conname, pg_get_constraintdef(oid))
  from pg_constraint where conrelid in (select oid from tables)
 union all
select concat_ws(' ', 'trigger', pg_get_triggerdef(oid), tgenabled, obj_description(oid, 'pg_trigger'))
  from pg_trigger where tgrelid in (select oid from tables) and not tgisinternal
 union all
select concat_ws(' ', 'function', proname, pg_get_functiondef(oid), obj_description(oid, 'pg_proc')) from functions
 union all
select concat_ws(' ', 'grant', granted.name, g.privilege_type, g.grantee::regrole)
  from (select relname::text, relacl from tables
         union all
        select relname || '.' || attname, attacl from columns
         union all
        select proname, coalesce(proacl, acldefault('f', proowner)) from functions) granted (name, acl)
 cross join aclexplode(granted.acl) g
 where g.grantee = 0 or g.grantee::regrole::text ~ '^relay_(writer|worker|viewer|operator|consumer)$'
 union all
select concat_ws(' ', 'oldest', version, name) from relay.migrations
"""
INDEX_ORDER = """
select i.indexrelid::regclass::text from pg_index i
 where i.indrelid = any('{relay.outbox,relay.stuck_keys,relay.dead}'::regclass[]) and not i.indisprimary
 order by i.indrelid::regclass::text, i.indexrelid
"""


def catalog(url):
    """One line for each object and each grant to a group role. Daily tables are left out."""
    with psycopg.connect(url) as conn:
        return {line for (line,) in conn.execute(CATALOG)}


def differences(url, other_url):
    """The objects that the two databases do not have alike, each as its type and name."""
    return {" ".join(line.split()[:2]) for line in catalog(url) ^ catalog(other_url)}


def index_order(url):
    """The indexes of the queue's large tables, oldest first. The planner takes the newest of equally good ones."""
    with psycopg.connect(url) as conn:
        return [name for (name,) in conn.execute(INDEX_ORDER)]
