insert into relay.holds (sink, kind, key, header, header_values, reason, until)
values (%(sink)s, %(kind)s, %(key)s, %(header)s, %(header_values)s::text[]::jsonb[], %(reason)s,
        coalesce(clock_timestamp() + make_interval(secs => %(seconds)s), 'infinity'))
returning id
