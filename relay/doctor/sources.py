"""The checks of the brokers that local sinks consume: their retention, and the members of their groups."""

from collections.abc import Collection, Iterator

from relay.basics.statements import statement
from relay.config.settings import Settings
from relay.database.connection import Database
from relay.doctor.kinds import KINDS
from relay.python_jobs.interface import read_lags, shared_groups
from sinks.doctor import NOT_CHECKED, Finding


def retention(database: Database, settings: Settings) -> Iterator[Finding]:
    paused_s = dict(database.query(statement("python_jobs/consuming/pauses")))
    for name, stats in read_lags(database, settings, paused_s).items():
        if stats.lag is None:
            yield NOT_CHECKED.found(f"the retention of its broker: {stats.reason}")._replace(sink=name)
        if warning := stats.retention_warning(paused_s[name]):
            yield KINDS["source_retention"].found(warning, "relay status")._replace(sink=name)
        if stats.lost:
            description = (
                f'messages that the broker of sink "{stats.source}" has deleted before they ran: {stats.lost:,}'
            )
            yield KINDS["source_lost_messages"].found(description, "relay status")._replace(sink=name)


def groups(database: Database, settings: Settings, sinks: Collection[str], timeout_s: float) -> Iterator[Finding]:
    for name, description in shared_groups(database, settings, sinks, timeout_s).items():
        if description is None:
            yield NOT_CHECKED.found("the members of its consumer group: the request failed")._replace(sink=name)
        else:
            yield KINDS["consumer_group_shared"].found(description)._replace(sink=name)
