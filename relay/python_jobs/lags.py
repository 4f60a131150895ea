"""Reads the consumer lag of each consuming sink from its broker, or else from the relays' reports."""

import threading
import time
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from contextlib import closing

from relay.admin.status import Status
from relay.basics.statements import statement
from relay.claims.outcomes import describe_error
from relay.config.consume import open_source, source_name
from relay.config.load import reload_sink
from relay.config.settings import BaseSettings, SinkSettings
from relay.database.connection import Database
from relay.errors import ConfigError
from relay.telemetry.source_stats import SourceStats, add_losses, fields_of, from_reports
from relay.telemetry.stats import read_stats

TIMEOUT_S = 3.0
"""Seconds that all brokers together have to answer."""


def read_lags(database: Database, settings: BaseSettings, sinks: Collection[str]) -> dict[str, SourceStats]:
    """Return the backlog of each of `sinks` that consumes a broker, according to `settings` or to the relays."""
    stored_stats = read_stats(database)
    # The stored stats may come from relays that have stopped, so this command's configuration takes precedence.
    configured_sinks = settings.sources.at("sinks") or ()
    previous_stats = {
        name: stats
        for name, stats in (stored_stats.snapshot.sources() if stored_stats else {}).items()
        if name not in configured_sinks
    }
    reports = from_reports(database.query(statement("python_jobs/consuming/reports")), previous_stats)
    lags = {name: stats for name, stats in reports.items() if name in sinks}
    for stats in lags.values():
        if stats.reason:
            stats.reason += "; to ask the broker, name the relays' configuration with --config"
    for name, measured_stats in _measure_lags(settings, sinks).items():
        reported_stats = lags.get(name)
        if reported_stats is None or reported_stats.lag is None or measured_stats.lag is not None:
            lags[name] = measured_stats
        if reported_stats is not None and measured_stats.oldest_seconds is None:
            measured_stats.oldest_seconds = reported_stats.oldest_seconds
    add_losses(database, lags)
    return dict(sorted(lags.items()))


def lag_problems(status: Status, lags: Mapping[str, SourceStats], *, max_age: float) -> Iterator[str]:
    """Yield a line for each problem of these backlogs that needs an operator. `max_age` is in seconds."""
    for sink in status.sinks:
        if (stats := lags.get(sink.name)) is None:
            continue
        name = f'sink "{sink.name}"'
        broker = f'the broker of sink "{stats.source}"'
        if stats.lost:
            remedy = "relay docs operations/troubleshooting.md#relaysourcelostmessages"
            yield f"{name}, messages that {broker} has deleted before they ran: {stats.lost:,}: {remedy}"
        if warning := stats.retention_warning(sink.paused_seconds):
            yield f"{name}: {warning}"
        if sink.paused is not None:
            continue
        if stats.lag is None:
            yield f"{name} has an unknown lag: {stats.reason}"
        elif stats.lag and not status.relays:
            yield f"{name}: no relay runs; messages in {broker}: {stats.lag:,}; start one: relay run"
        if (stats.oldest_seconds or 0.0) > max_age:
            about = "about " if stats.is_age_estimated else ""
            yield f"{name} has a message that waits in {broker} for {about}{stats.oldest_seconds:,.0f} seconds"


def ask_concurrently(ask: Callable[[str], None], sinks: Iterable[str], timeout_s: float) -> None:
    """Call `ask` with each sink's name in a separate thread, and wait at most `timeout_s` seconds for all calls."""
    # The threads are daemons, because a client library may block much longer and must not delay the exit.
    threads = [threading.Thread(target=ask, args=(name,), name=f"broker of {name}", daemon=True) for name in sinks]
    deadline = time.monotonic() + timeout_s
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(deadline - time.monotonic())


def _measure_lags(settings: BaseSettings, sinks: Collection[str]) -> dict[str, SourceStats]:
    lags = {}
    loaded_sinks = {}
    for name in sinks:
        if (source := source_name(settings.sources, name)) is None:
            continue
        try:
            sink = loaded_sinks[name] = reload_sink(settings, name)
        except ConfigError as error:
            reason = f"this command cannot load the sink: {error.problems[0]}"
            lags[name] = SourceStats(source=source, group=None, reason=reason)
            continue
        reason = f"the broker did not answer within {TIMEOUT_S:g} s"
        lags[name] = SourceStats(source=source, group=sink.subscription.group, reason=reason)
    ask_concurrently(lambda name: _measure_lag(loaded_sinks[name], lags), loaded_sinks, TIMEOUT_S)
    return dict(lags)


def _measure_lag(sink: SinkSettings, lags: dict[str, SourceStats]) -> None:
    try:
        with closing(open_source(sink)) as source:
            lags[sink.name] = lags[sink.name].model_copy(update={**fields_of(source.measure()), "reason": None})
    except Exception as error:  # noqa: BLE001 - a sink may raise anything
        lags[sink.name] = lags[sink.name].model_copy(update={"reason": describe_error(error)})
