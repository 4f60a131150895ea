-- Running jobs: relay/python_jobs/running.py reports them, and relay/admin/running.py lists and cancels them.

-- name: report
-- Synchronize this relay's rows with its running jobs, and return the run numbers of cancelled jobs. `reported` holds the run numbers of
-- the previous report. A row is rewritten only when half of its validity has passed, or when the relay has taken the job over from a
-- broker. A broker may redeliver a cancelled job after a crash, so a new row for the same message inherits the cancellation.
with jobs as materialized (
  select * from unnest(%(numbers)s::bigint[], %(sinks)s::text[], %(ids)s::bigint[], %(message_ids)s::uuid[], %(kinds)s::text[],
                       %(keys)s::text[], %(attempts)s::integer[], %(seconds)s::float8[])
                as j (number, sink, id, message_id, kind, key, attempt, seconds)
), existing_rows as materialized (
  select r.*
    from unnest(%(reported)s::bigint[]) as reported (number)
   cross join lateral (select r.ctid as row_ctid, r.number, r.id, r.valid_until, r.cancelled_at from relay.running_jobs r
                        where r.relay = %(relay)s and r.number = reported.number
                       offset 0) r
), cancelled as materialized (
  select r.sink, r.message_id, r.cancelled_at from relay.running_jobs r where r.cancelled_at is not null and r.id is null
), ended as (
  delete from relay.running_jobs
   where ctid = any(array(
           select r.ctid from relay.running_jobs r
            where r.ctid = any(array(select row_ctid from existing_rows where number not in (select number from jobs)))
              for update skip locked))
), written as (
  insert into relay.running_jobs (relay, number, sink, id, message_id, kind, key, attempt, started_at, valid_until, cancelled_at)
  select %(relay)s, j.number, j.sink, j.id, j.message_id, j.kind, j.key, j.attempt, now() - make_interval(secs => j.seconds),
         now() + make_interval(secs => %(valid)s::float8),
         case when j.id is null then (select min(c.cancelled_at) from cancelled c where (c.sink, c.message_id) = (j.sink, j.message_id)) end
    from jobs j
   where (j.number, j.id is null) not in (
           select number, id is null from existing_rows where valid_until > now() + make_interval(secs => %(valid)s::float8 / 2))
      on conflict (relay, number) do update set valid_until = excluded.valid_until, id = excluded.id
)
select number from existing_rows where cancelled_at is not null

-- name: delete_leftovers
-- Delete the rows of relays that have died, and those that a failed report has left. A cancellation is kept for a day.
delete from relay.running_jobs
 where ctid = any(array(
         select r.ctid from relay.running_jobs r
          where r.valid_until < now() - case when r.cancelled_at is null then interval '0' else interval '1 day' end
            for update skip locked))

-- name: is_running
-- Whether the job `r` is still running. A stopped relay leaves its rows behind, so a job from the outbox must also still be claimed.
(r.valid_until > now() and (r.id is null or r.id in (select unnest(array(select unnest(c.ids) from relay.claims c where c.sink >= '')))))

-- name: list
-- The jobs that match, the oldest first.
select r.id, r.sink, convert_to(r.kind, getdatabaseencoding()), convert_to(r.key, getdatabaseencoding()), r.message_id, r.attempt,
       r.started_at, extract(epoch from clock_timestamp() - r.started_at)::float8, r.cancelled_at is not null, r.relay, r.number
  from relay.running_jobs r
 where {delivery/running/is_running}
   and (%(ids)s::bigint[] is null and %(message_ids)s::uuid[] is null or r.id = any(%(ids)s) or r.message_id = any(%(message_ids)s))
   and (%(sink)s::text is null or r.sink = %(sink)s)
   and (%(kind)s::text is null or r.kind like relay.like_of(%(kind)s))
   and (%(key)s::text is null or r.key = %(key)s)
 order by r.started_at, r.id

-- name: lock_message
-- Lock a job's message, if the job's relay still holds its claim. The claim supplies the shard for the index lookup.
select o.row_ctid
  from relay.running_jobs r
  join relay.claims c on c.sink = r.sink and starts_with(c.worker, r.relay || ':')
 cross join lateral unnest(c.ids, array(select s.shard from unnest(c.shards, c.counts) as s (shard, messages)
                                         cross join generate_series(1, s.messages))) as claimed (id, shard)
 cross join lateral (
       select o.ctid as row_ctid from relay.outbox o
        where o.sink = r.sink and o.shard = coalesce(claimed.shard, 0) and o.run_at is null and o.id = claimed.id and claimed.id = r.id
        limit 1
          for update) o
 where r.relay = %(relay)s and r.number = %(number)s

-- name: cancel
-- Mark a job as cancelled. For a job from the outbox, the caller must have locked the message (`has_message`).
update relay.running_jobs r
   set cancelled_at = coalesce(r.cancelled_at, clock_timestamp())
 where r.relay = %(relay)s and r.number = %(number)s and (%(has_message)s or r.id is null or r.cancelled_at is not null)

-- name: withdraw_message
-- Delete the locked message of a cancelled job. A message with a dedupe_key is marked as expired instead, so that no duplicate starts while
-- the job is still running. Its worker deletes it when the job ends. If that worker crashes, claims/settle/dead sees the header
-- relay.cancelled and deletes the message.
with marked_cancelled as (
  update relay.outbox
     set expires_at = least(expires_at, clock_timestamp()), headers = coalesce(headers, '{}') || '{"relay.cancelled": true}'
   where ctid = any(%(ctids)s) and dedupe_key is not null
)
delete from relay.outbox where ctid = any(%(ctids)s) and dedupe_key is null

-- name: delete_message
-- Delete a cancelled job's message if withdraw_message has kept it. The caller holds the message's claim.
delete from relay.outbox
 where ctid = (select o.ctid from relay.outbox o
                where o.sink = %(sink)s and o.shard = %(shard)s and o.run_at is null and o.id = %(id)s
                limit 1)
