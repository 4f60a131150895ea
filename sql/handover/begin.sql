-- Writers are locked out, so an id that is drawn now separates the old routes from the new.
insert into relay.handovers (id, old_sink, old_kinds, new_sink, new_kinds, reason, buckets, unsent)
select drawn.id, %(old_sink)s, %(old_kinds)s::text[], %(new_sink)s, %(new_kinds)s::text[],
       format('hand-over: waits for messages of sink "%%s" before id %%s', %(old_sink)s::text, drawn.id),
       %(buckets)s::smallint[], %(buckets)s::smallint[]
  from nextval('relay.outbox_id_seq') as drawn (id)
