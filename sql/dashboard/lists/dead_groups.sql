-- The matching messages of one window, by sink and kind. Errors often all differ, so the dashboard compares them itself.
select sink, convert_to(kind, getdatabaseencoding()) as kind, array_agg(left(error, 200)) as errors, array_agg(died_at) as times
  from ({window}) w
 where matches
 group by w.sink, w.kind
