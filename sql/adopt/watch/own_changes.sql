select coalesce(sum(o.changes), 0)::bigint as changes from relay.own_changes o where o.native = %(native)s
