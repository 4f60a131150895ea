-- The result type of the claim functions.

create type relay.claimed_message as (
  place tid, id bigint, kind text, key text, payload json, body bytea, headers jsonb, message_id uuid, attempt integer,
  created_at timestamptz, prior_tokens uuid[], max_attempts integer, deaths smallint, unread bigint, destination text, hold bigint,
  expired boolean, scheduled_for timestamptz, shard smallint, send_limit bigint, facts json);
comment on type relay.claimed_message is 'A message of a new claim. The last row of a result is no message, and has only "facts".';
