-- Whether this relay may move jobs now. Where a sink keeps order, relays take turns: one that skipped the rows which another has
-- locked would write the later jobs of a key before the earlier ones.
select case when exists (select from relay.sinks s where s.shards > 0 and (%(sink)s::text is null or s.name = %(sink)s))
            then pg_try_advisory_xact_lock(hashtext('relay cutover of ' || %(adoption)s), 1) else true end
