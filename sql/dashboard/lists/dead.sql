-- The first rows of a window that match. The window's last row comes too, match or not: the next statement goes on behind
-- it. Rows stream, so the scan ends as soon as the page is full. (Bytes: as in admin/dead/dead_page.sql.)
select nth, matches, id::text as position, id, sink, convert_to(kind, getdatabaseencoding()) as kind,
       convert_to(left(key, 200), getdatabaseencoding()) as key, attempts, left(error, 200) as error, died_at
  from (select row_number() over () as nth, w.* from ({window}) w) numbered
 where matches or nth = %(window)s
 limit %(rows)s
