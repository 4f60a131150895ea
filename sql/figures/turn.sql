-- Whether this process counts for all. Whoever stored the newest reading goes on. If that is no relay that runs, the oldest
-- relay takes over; if the reading is stale, anybody. A relay that serves /metrics takes over from one that does not. Two may
-- begin at once: the one that stores last keeps the turn.
select coalesce((select f.worker = %(worker)s
                        or f.read_at not between clock_timestamp() - make_interval(secs => %(stale)s) and clock_timestamp()
                        or %(exported)s and not f.exported
                        or not exists (select from relay.live_relays r where r.worker = f.worker)
                           and %(worker)s = (select r.worker from relay.live_relays r order by r.started_at, r.worker limit 1)
                   from relay.figures f
                  order by f.read_at desc
                  limit 1), true)
