"""`relay rewind`."""

from contextlib import closing
from datetime import UTC, datetime, timedelta

import click

from relay.commands import Globals
from relay.commands.connection import database_of, warn_if_paused
from relay.commands.options import moment, reason, single_option
from relay.commands.output import confirm, print_result
from relay.config.key_paths import nearest
from relay.errors import ActionRequired, RelayError, UsageError
from relay.runtime.terminal import counted


@click.command()
@click.argument("sink")
@single_option("--to", "to", type=moment, required=True, metavar="TIME", help="A time, or a duration such as 2h.")
@reason()
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
@click.pass_obj
def rewind(options: Globals, sink: str, to: timedelta | datetime, yes: bool, as_json: bool) -> None:
    """Reset a local sink's position in its broker to a given time.

    The sink's handlers process all messages after that time again, and skip any unread messages before it. Other
    consumer groups are not affected. For Kafka, pause the sink first.
    """
    from relay.admin import audit
    from relay.config.consume import open_source
    from sinks.base import SinkUnavailable
    from sinks.contract.sources import CannotRewind

    settings = options.usable()
    if sink in settings.broken:
        raise UsageError("\n".join(settings.broken[sink]))
    consuming_sinks = {
        name: sink_settings for name, sink_settings in settings.sinks.items() if sink_settings.source is not None
    }
    if sink not in consuming_sinks:
        raise UsageError(f'expected a sink with the key consume ({nearest(sink, consuming_sinks)}), got "{sink}"')
    # The broker's clock timestamps its messages, so the database's clock would be no more accurate than the local one.
    target_time = datetime.now(UTC) - to if isinstance(to, timedelta) else to
    group = consuming_sinks[sink].subscription.group
    time_text = target_time.isoformat(timespec="seconds")
    with database_of(options, "relay rewind") as (database, _), closing(open_source(consuming_sinks[sink])) as source:
        if not yes:
            confirm(f'Make group "{group}" run all messages since {time_text}, and no earlier ones?')
        try:
            source.rewind(round(target_time.timestamp() * 1000))
            with database.transaction() as conn:
                audit.record(conn, 1)
            lag = source.lag()
        except CannotRewind as error:
            raise ActionRequired(f"nothing was changed: {error}") from error
        except SinkUnavailable as error:
            raise RelayError(f"the broker is unavailable: {error.reason}") from error
        warn_if_paused(database, sink)
    text = f'group "{group}" goes on from {time_text}, with about {counted(lag, "message")} to run'
    print_result(text, {"sink": sink, "group": group, "to": target_time.isoformat(), "lag": lag}, as_json=as_json)
