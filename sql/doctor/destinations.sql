-- What else tells the destinations of a sink: routes that name one kind, and destinations that relays found unavailable.
select kind, null from relay.routes where sink = %(sink)s and kind !~ '[*?]'
union all
(select null, destination from relay.destinations where sink = %(sink)s order by destination limit 100)
