insert into public.letters (kind, number, payload)
select 'SendLetter', n, json_build_array(n) from generate_series(%(first)s::integer, %(last)s::integer) n
