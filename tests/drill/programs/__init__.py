"""An application for each library. Each is run as `PROGRAM LIBRARY COMMAND`, with `DATABASE_URL`:

`add`: makes the tables if they are missing, and enqueues the jobs on standard input: `[{"name", "key", "at"}]`, where
    `at` is seconds since 1970.
`work`: a native worker; it claims `AT_ONCE` jobs where the library claims several. A job writes the line `WORKER NAME`
    to the port `JOURNAL`, and ends when that answers.
`schedule`: the library's scheduler, with a recurring job whose name is `tick`; and its clean-up of finished jobs,
    as often as it can run.
`clean`: the library's command that deletes finished jobs, if its scheduler does not.
`read`: reads every job with the library's own tools, and prints the number of those that are not done.
"""
