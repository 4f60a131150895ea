"""Moves the messages of a sink that `relay apply` makes ordered to their shards.

An unordered sink has all its messages in shard 0, and new messages of their keys must not overtake them. So a second
connection keeps claims out of the sink's shards until the messages are moved. It does that with locks, and not with the
flag of `relay reshard`, so that delivery resumes if the command dies.

Messages that a relay is sending meanwhile stay in shard 0. Waiting for them would stop the sink during a long job.
"""

from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager

from relay.admin.apply_plan import SinkRow
from relay.admin.reshard import page_ranges
from relay.basics.statements import statement
from relay.database.connection import Database
from relay.database.locks import NoticeCallback
from relay.database.schema import set_identities

TABLES = {"relay.outbox": "admin/conversion/move_messages", "relay.dead": "admin/conversion/move_dead"}


@contextmanager
def converting(database: Database, sinks: Sequence[SinkRow], on_notice: NoticeCallback) -> Iterator[None]:
    """Run the block, which makes these sinks ordered, and then move their messages."""
    if not sinks:
        yield
        return
    set_identities(database)
    with closing(database.another()) as guard, guard.transaction() as conn:
        conn.execute(statement("admin/conversion/begin"))
        for sink in sinks:
            conn.execute(statement("admin/conversion/lock_shards"), {"sink": sink.name, "shards": sink.shards})
        yield
        try:
            for sink in sinks:
                _move(database, sink.name, keep_alive=lambda: conn.execute(statement("admin/conversion/begin")))
        except BaseException:
            commands = "; ".join(f"relay reshard {sink.name} {sink.shards}" for sink in sinks)
            on_notice(f"the configuration is applied, but new messages can overtake pending ones. Run: {commands}")
            raise


def _move(database: Database, sink: str, keep_alive: Callable[[], object]) -> None:
    """Repeat the scan until it finds nothing, because a concurrent update can put a row into a page that is done."""
    for table, name in TABLES.items():
        moved = None
        while moved != 0:
            moved = 0
            for page_range in page_ranges(database, table):
                moved += database.run(statement(name), {"sink": sink, **page_range})
                keep_alive()
