-- End a session, if it is still in the transaction that was judged, and still matches its rule. Another session with the same pid
-- has another transaction. PostgreSQL reads pg_stat_activity once a transaction: no earlier statement of ours may have read it.
-- The signal is in the select list, so it is sent only for a row that has passed every condition.
select pg_terminate_backend(pid)
  from pg_stat_activity
 where pid = %(pid)s
   and xact_start = timestamptz '2000-01-01 00:00:00+00' + %(began)s::bigint * interval '1 microsecond'
   and coalesce(backend_xid, backend_xmin)::text = %(xid)s
   and state = coalesce(%(state)s, state)
   and application_name = coalesce(%(application)s, application_name)
