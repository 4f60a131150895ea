-- Celery revokes a task by its id, which is the message_id. Only tasks are indexed, so other messages cost no index entry.

create function relay.cancel_task(message_id uuid) returns boolean
language plpgsql security definer
set search_path = pg_catalog, pg_temp set enable_seqscan = off set jit = off
as $$
#variable_conflict use_column
declare
  -- A chord would wait for ever for a member that no worker has seen.
  v_live cursor for
    select o.ctid as place, o.prior_tokens is not null as in_doubt from relay.outbox o
     where o.message_id = $1 and o.headers ? 'celery' and o.headers @> '{"celery": {"client": 1}}'
       and not o.headers @> '{"celery": {"in_chord": true}}'
       for update;
  v_places tid[] := '{}';
begin
  if current_setting('transaction_isolation') not in ('read committed', 'read uncommitted') then
    return null;
  end if;
  for v_row in v_live loop
    if v_row.in_doubt or relay.unclaimed(array[v_row.place], true) = '{}' then
      raise no_data_found;
    end if;
    v_places := v_places || v_row.place;
  end loop;
  if v_places = '{}' or (select count(*) < max(o.copies) from relay.outbox o where o.ctid = any(v_places)) then
    raise no_data_found;
  end if;
  perform relay.withdraw(v_places);
  delete from relay.outbox where ctid = any(v_places);
  return true;
exception
  -- Leaving the block by an error gives its locks back: a settle must not wait for this transaction.
  when no_data_found then
    return false;
end
$$;
revoke all on function relay.cancel_task(uuid) from public;
comment on function relay.cancel_task(uuid) is
  'Delete the waiting messages of a Celery task, in the caller''s transaction. False: too late, or there are none. Null: this isolation level cannot see new claims.';

create index concurrently if not exists outbox_tasks on relay.outbox (message_id) where headers operator(pg_catalog.?) 'celery';
