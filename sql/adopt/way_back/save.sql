-- Jobs as their table has them, to be kept beside their messages while they may go back there.
select j.{id}::text as id, row_to_json(j) as job
  from {jobs} j
 where %(save)s and j.{id} = any (%(ids)s::text[]::{id_type}[])
