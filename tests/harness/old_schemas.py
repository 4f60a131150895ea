"""Gives a database an old schema quickly, from the migration files of 1.25.2 in git history."""

from functools import cache

from relay.basics.statements import statement
from relay.database.migrations import migrations
from tests.compat.releases import released_text

LAST = 50
"""The newest schema that those files make."""


@cache
def old_schema(version, after=0):
    """The SQL of the migrations above `after` up to `version`, for one transaction. It has few of the grants."""
    texts = []
    for file in migrations()[after:version]:
        texts.append(released_text(LAST, f"sql/migrations/{file}.sql").replace("index concurrently", "index"))
        if file.version <= 20:
            texts.append(f"insert into relay.migrations values ({file.version}, '{file.name}')")
    if version > 20:
        texts.append(statement("database/migrate/record_version").format(version=version))
    return (";\n".join(texts) or "select").encode()
