"""Asks the brokers how far the groups of the consuming sinks are behind."""

from __future__ import annotations

import threading
import time
from collections.abc import Collection
from contextlib import closing
from typing import NamedTuple

from relay.claims.outcomes import describe_error
from relay.config.consume import open_source, source_name
from relay.config.load import reload_sink
from relay.config.settings import BaseSettings, SinkSettings
from relay.database.connection import Database
from relay.errors import ConfigError
from relay.statements import statement

TIMEOUT_S = 3.0
"""Seconds that all brokers together have to answer."""


class Lag(NamedTuple):
    """The backlog of one sink's group in its broker."""

    source: str
    """The name of the broker's sink."""
    group: str | None
    """None if the sink's configuration is invalid."""
    lag: int | None = None
    """About how many messages the group has not acknowledged. None if that is unknown."""
    reason: str | None = None
    """Why the lag is unknown."""


def read_lags(database: Database, settings: BaseSettings, sinks: Collection[str]) -> dict[str, Lag]:
    """Return the lag of each of `sinks` that consumes a broker, according to `settings` or to a running relay."""
    lags = {
        name: Lag(source, group, reason="this command's configuration lacks the sink: name the relays' with --config")
        for name, source, group in database.query(statement("consuming/groups"))
        if name in sinks
    }
    threads = []
    for name in sinks:
        if (source := source_name(settings.sources, name)) is None:
            continue
        try:
            sink = reload_sink(settings, name)
        except ConfigError as error:
            lags[name] = Lag(source, None, reason=f"this command cannot load the sink: {error.problems[0]}")
            continue
        lags[name] = Lag(source, sink.subscription.group, reason=f"the broker did not answer within {TIMEOUT_S:g} s")
        # A client library may wait much longer, and must not keep the command from ending.
        threads.append(threading.Thread(target=_ask, args=(sink, lags), name=f"lag of {name}", daemon=True))
    deadline = time.monotonic() + TIMEOUT_S
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(deadline - time.monotonic())
    return dict(sorted(lags.items()))


def _ask(sink: SinkSettings, lags: dict[str, Lag]) -> None:
    try:
        with closing(open_source(sink)) as source:
            lags[sink.name] = lags[sink.name]._replace(lag=source.lag(), reason=None)
    except Exception as error:  # noqa: BLE001 - a sink may raise anything
        lags[sink.name] = lags[sink.name]._replace(reason=describe_error(error))
