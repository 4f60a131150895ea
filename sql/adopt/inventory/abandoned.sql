-- Rows of an outbox that a former poller has claimed, and never finished. See relay/adopt/inventory/abandoned.py.

-- name: is_small
select coalesce(sum(pg_relation_size(relid)), pg_relation_size(%(table)s::text::regclass)) <= %(bytes)s
  from pg_partition_tree(%(table)s::text::regclass)

-- name: unlisted
-- Whether only its state keeps the row from waiting, and that state is neither configured nor a known name of a final state.
({otherwise_waiting} and ({listed}) is not true
 and coalesce(lower(translate({state}::text, '_- ', '')), '') <> all (%(final_states)s::text[]))

-- name: locked
({otherwise_waiting} and ({free}) is not true)

-- name: find
select count(*), (array_agg(r.name))[:5], (array_agg(distinct r.state))[:5], bool_or(r.is_locked)
  from (select {name} as name, case when not {locked} then coalesce(left({state}::text, 40), 'null') end as state, {locked} as is_locked
          from {jobs} t
         where ({running} or {unlisted} or {locked})
           and {adopt/libraries/table/is_selected}
         limit %(limit)s) r
