-- The insert trigger validates a message, and notifies the relays.

create sequence relay.listeners minvalue 0;
comment on sequence relay.listeners is
  'A summary of relay.relays that writers read without a query. The low 31 bits stand for the sinks, by a hash, that a relay wants notifications for. The rest is the time until which that holds, in seconds since 1970.';

alter table relay.outbox
  drop constraint outbox_dedupe_key_check, drop constraint outbox_headers_check, drop constraint outbox_kind_check,
  drop constraint outbox_max_attempts_check, drop constraint payload_or_body,
  drop constraint priority_is_urgent_high_normal_or_low;
drop trigger wake on relay.outbox;
do $$
begin
  if exists (select from pg_trigger where tgrelid = 'relay.outbox'::regclass and tgname = 'route_0_refuse') then
    drop trigger route_0_refuse on relay.outbox;
  end if;
end
$$;

-- The functions are installed here.

create trigger sum_up_listeners after insert or update or delete or truncate on relay.relays
  for each statement execute function relay.sum_up_listeners();
create or replace trigger route_1_match before insert on relay.outbox for each row execute function relay.route();
create trigger check_update after update of kind, payload, body, headers, max_attempts, dedupe_key, priority on relay.outbox
  for each row execute function relay.route();

-- This fires the trigger that sets the sequence.
update relay.relays set worker = worker where false;
