-- Whether a relay may take a job with this time: it is due, or has a head start. The first condition is for indexes.
({column} <= case when %(scheduled)s then 'infinity' else now() + %(head_start)s * interval '1 s' end
 and (%(scheduled)s or {column} <= now() or {column} = any ({ends})))
