-- Priority, fairness, and indexes for holds.

alter table relay.outbox
  add column priority text constraint priority_is_urgent_high_normal_or_low check (priority in ('urgent', 'high', 'normal', 'low')),
  add column fair_group integer;
comment on column relay.outbox.priority is 'urgent, high, normal or low; null = normal.';
alter table relay.dead add column priority text;
comment on column relay.dead.priority is 'As in relay.outbox.';
alter table relay.sinks add column fair_by text;
comment on column relay.sinks.fair_by is 'Template for the group of a new message, such as {header.tenant}; null = no groups.';

create index outbox_turns on relay.outbox (sink collate "C", coalesce(priority, 'normal') collate "C", coalesce(fair_group, 0), id)
 where run_at is null and (priority <> 'normal' or fair_group is not null);

create index holds_by_value on relay.holds (
  (case when key is not null then hashtextextended(key, 0)
        when cardinality(header_values) <= 2 then jsonb_hash_extended(header_values[1], 0)
        when kind !~ '[*?]' then hashtextextended(kind, 0)
        else 0 end));
create index holds_by_second_value on relay.holds (jsonb_hash_extended(header_values[2], 0));

-- The functions are installed here.

create trigger compile_groups after update of fair_by on relay.sinks
  for each statement execute function relay.on_routes_changed();
