-- What there is to do: whether messages have expired, whether some have left stuck keys, and which holds are over. A settle can
-- park messages for a hold that is deleted by then, so holds are also looked for where they are named: from one to the next.
with recursive of_messages (hold) as (
  select min(o.hold) from relay.outbox o
   union all
  select (select min(o.hold) from relay.outbox o where o.hold > before.hold) from of_messages before where before.hold is not null
), of_keys (hold) as (
  select min(k.hold) from relay.stuck_keys k
   union all
  select (select min(k.hold) from relay.stuck_keys k where k.hold > before.hold) from of_keys before where before.hold is not null
)
select exists (select from relay.outbox o where o.expires_at <= now() and o.prior_tokens is null),
       exists (select from relay.withdrawn w where w.nth > 0),
       array(select named.hold
               from (table of_messages union table of_keys union select h.id from relay.holds h where h.until <= now()) named
              where named.hold is not null
                and not exists (select from relay.holds h where h.id = named.hold and h.until > now()))
