-- First of each step of a replay. No row: another process has moved it on or ended it, and nothing may be written.
update relay.replays
   set batch = %(next_batch)s, message = %(next_message)s, messages = messages + %(more)s, changed_at = clock_timestamp(),
       finished_at = case when %(finished)s then clock_timestamp() end
 where id = %(id)s and batch = %(batch)s and message = %(message)s and finished_at is null
