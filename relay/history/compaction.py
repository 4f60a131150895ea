"""The warning for a replay into a compacted topic, where the last record of a key is its value."""

from contextlib import closing
from dataclasses import asdict
from typing import Final

from relay.basics.statements import statement
from relay.config.settings import SinkSettings
from relay.database.connection import Database
from relay.database.scans import query_by_scan
from relay.errors import DatabaseTooSlow
from relay.history.replay import Replay
from sinks.base import Message, SinkUnavailable, read_headers
from sinks.contract.takeover import Overwriting

HARM: Final = "a replayed message replaces the newer value of its key, and brings a deleted key back"


def compaction_warning(database: Database, replay: Replay, target: SinkSettings | None) -> str | None:
    """Return a warning if the replay writes to a compacted topic, or if that cannot be ruled out.

    Args:
        target: the settings of the replay's target; None if this host's configuration lacks them.
    """
    if target is None:
        ((is_kafka,),) = database.query(statement("history/replay/is_kafka"), asdict(replay))
        return _unchecked_warning(replay, "the configuration here lacks that sink") if is_kafka else None
    with closing(target.sink_class(target.config)) as sink:
        if not isinstance(sink, Overwriting):
            return None
        try:
            examples = query_by_scan(database, statement("history/replay/examples"), asdict(replay))
            destinations = {
                sink.destination(Message(0, kind, key, b"{}", None, read_headers(headers), message_id, 1, 0))
                for kind, key, headers, message_id in examples
            }
            compacted = list(sink.overwritten([name for name in destinations if name]))
        except (SinkUnavailable, DatabaseTooSlow) as error:
            return _unchecked_warning(replay, str(error))
    return f"topic {', '.join(compacted)} is compacted, so {HARM}" if compacted else None


def _unchecked_warning(replay: Replay, reason: str) -> str:
    return f'if a topic of sink "{replay.target}" is compacted, {HARM}. That was not checked: {reason}'
