-- No row: another replay into this sink is not finished.
insert into relay.replays (source, target, command, kind_like, key, since, until, last_batch)
values (%(source)s, %(target)s, %(command)s, %(kind_like)s, %(key)s, %(since)s::timestamptz, %(until)s::timestamptz,
        %(last_batch)s)
    on conflict do nothing
returning id
