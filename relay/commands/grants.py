"""`relay grants`."""

import click

from relay.commands.output import print_text
from relay.database import migrations
from relay.errors import UsageError


@click.command()
@click.option("--sql", is_flag=True, help="Print the SQL. Needs no database.")
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
def grants(sql: bool, as_json: bool) -> None:
    """Print the SQL that gives the group roles, such as relay_writer, their privileges. `relay migrate` runs it too."""
    if not sql:
        raise UsageError("expected --sql: this only prints SQL, for psql; to grant it: relay migrate")
    print_text("sql", migrations.grants(), as_json=as_json)
