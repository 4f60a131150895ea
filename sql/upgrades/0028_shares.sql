-- Relays share the turns of a rate-limited sink.

alter table relay.paces add column shares json;

-- The functions are installed here.

create trigger mark_returned after update of priority, fair_group on relay.outbox
  for each row when (new.run_at is null and new.due_at is null) execute function relay.mark_returned();
