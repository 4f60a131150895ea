with forgotten as (
  delete from relay.actions
   where changed_at < now() - case when confirmed_at is null then interval '1 day' else interval '30 days' end
)
insert into relay.actions (name, filter, chosen, counted, is_exact, person)
values (%(name)s, %(filter)s::text::jsonb, %(chosen)s::text::jsonb, %(counted)s, %(is_exact)s, %(person)s)
returning id
