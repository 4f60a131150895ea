-- Relays finish the conversion of a sink that an interrupted `relay apply` has made ordered. The functions for duplicates change too.

alter table relay.sinks add column converting boolean not null default false;
comment on column relay.sinks.converting is 'True: it is resharding because it has become ordered, and any relay may finish that.';
