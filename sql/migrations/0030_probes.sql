-- A probe of a destination takes the oldest and the newest of the keys that wait for it.

create index concurrently if not exists stuck_keys_by_age on relay.stuck_keys (sink, destination, upto)
 where destination is not null;
