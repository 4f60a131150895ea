"""Splits a table into ranges of pages, for work that no index helps and that is too long for one statement."""

from collections.abc import Iterator

from relay.basics.statements import statement
from relay.database.connection import Database

PAGES = 500
"""The number of table pages (4 MB) in one range."""


def page_count(database: Database, table: str) -> int:
    return int(database.query(statement("database/scans/pages"), {"table": table})[0][0])


def page_ranges(database: Database, table: str) -> Iterator[dict[str, str]]:
    """Yield the parameters `first` and `past` for each range of the pages that the table has now."""
    for first_page in range(0, page_count(database, table), PAGES):
        yield {"first": f"({first_page},0)", "past": f"({first_page + PAGES},0)"}
