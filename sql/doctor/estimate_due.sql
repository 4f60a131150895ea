-- How many messages of a sink are due: counted up to 100,000, and beyond that estimated from about 2,000 pages of the table.
with counted as (
  select count(*) as messages
    from (select from relay.outbox where sink = %(sink)s and run_at is null order by shard, id limit 100000) first
), sample as (
  select least(1, 2000.0 * current_setting('block_size')::int / greatest(pg_relation_size('relay.outbox'), 1)) as part
)
select case when messages < 100000 then messages
            else greatest(messages, (select count(*) from relay.outbox tablesample system ((select 100 * part from sample))
                                      where sink = %(sink)s and run_at is null) / (select part from sample))::bigint
       end
  from counted
