"""Adoption: jobs in another library's table, in the same database, become messages.

Read `library.py` first; `libraries/` has one adapter for each library. `mover.py` is the loop, `transfer.py` its
transaction, and `cutover/` the migration by share, with a rollback. A module's SQL has the same name in `sql/adopt/`.
"Native" means the other library's own: its table, its jobs and its workers.
"""
