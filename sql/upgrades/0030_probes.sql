-- An index for the probes of a destination.

create index concurrently if not exists stuck_keys_by_age on relay.stuck_keys (sink, destination, upto)
 where destination is not null;
