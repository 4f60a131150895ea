-- Relays of a sink with a rate or a window take turns together.

alter table relay.paces add column shares json;
comment on column relay.paces.shares is 'Whose turn it is among the priorities and groups, and what each is owed.';

-- Workers remember up to which id they have read each priority and group. A message that changes either must count as one that
-- came back, or a later message of its key could overtake it. This is an "after" trigger, because one that runs before would make
-- every update of the table lock its rows first.
create function relay.mark_returned() returns trigger
language plpgsql set search_path = pg_catalog, pg_temp
as $$
begin
  update relay.outbox o set due_at = o.created_at
   where o.sink = new.sink and o.shard = new.shard and o.id = new.id and o.run_at is null and o.due_at is null;
  return null;
end
$$;
comment on function relay.mark_returned is 'Sets due_at of a ready message whose priority or group was changed by hand.';
revoke execute on function relay.mark_returned from public;

create trigger mark_returned after update of priority, fair_group on relay.outbox
  for each row when (new.run_at is null and new.due_at is null) execute function relay.mark_returned();
