-- The parts of the condition that a team adds to its workers' claim. No subquery refers to the job, so each runs once.

-- name: whole
({parts}) is not true

-- name: in_share
relay.bucket_of({key}, {id}, null) < (select h.share from relay.head_starts h where h.adoption = %(adoption)s and h.claim_condition = %(digest)s and h.ends[1] > statement_timestamp())

-- name: not_skipped
hashtextextended({id}, 0) not in (select unnest(h.skipped) from relay.head_starts h where h.adoption = %(adoption)s)

-- name: taken
{waiting} and {due}

-- name: in_queues
{queue} = any (%(queues)s::text[])

-- name: of_kinds
{kind} collate "C" like any (%(kinds)s::text[])

-- name: same_formats
current_setting('TimeZone') in ('UTC', 'Etc/UTC', 'GMT') and current_setting('DateStyle') ~ '^ISO'
