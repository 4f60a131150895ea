-- Relays finish the conversion of a sink that an interrupted `relay apply` has made ordered. The functions for duplicates change too.

alter table relay.sinks add column converting boolean not null default false;
comment on column relay.sinks.converting is 'True: it is resharding because it has become ordered, and any relay may finish that.';

-- The functions are installed here.

create trigger end_conversion before update of resharding on relay.sinks
  for each row when (old.converting) execute function relay.end_conversion();
