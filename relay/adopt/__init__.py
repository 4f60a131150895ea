"""Adoption: the rows of another table in the same database become messages.

- `library.py` defines the adapter interface, and `libraries/` has the adapters, including the one for custom tables.
- `polling/` moves rows to the outbox. A bridge needs nothing else to deliver.
- `inventory/` counts and samples rows.
- `cutover/` migrates a queue by percentage, with a rollback.
- `planning/` proposes a configuration, and `bridge/` sets up a bridge with it.
- `comparison/` reads rows for `relay compare`.

A module's SQL has the same path in `sql/adopt/`. "Native" means the other library's own table, jobs and workers.
"""
