"""Compares a bridge's records with those that the table's old poller has written, within a time limit."""

import shlex
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass, field
from typing import Final

from relay.adopt.comparison import samples
from relay.adopt.libraries.table_checks import explain
from relay.config.adoptions import AdoptionSettings
from relay.config.masking import mask_url
from relay.config.settings import SinkSettings
from relay.database.connection import Database
from relay.errors import RelayError
from relay.runtime.terminal import counted
from sinks.base import SinkUnavailable
from sinks.contract.takeover import Comparable, Comparison, Difference, Habits

TIME_LIMIT_S: Final = 20.0
SAMPLE_ROWS: Final = 200
MAX_RECORDS: Final = 10_000
"""The number of records that are searched in each topic."""
MARKING_S: Final = 2.0
"""Seconds that a running poller gets to mark the rows that it has just sent."""
_TRACE_HEADERS: Final = ("header:traceparent", "header:tracestate")
"""Instrumentation adds these headers to the poller's records, so no setting can reproduce them."""


@dataclass
class Records:
    """The result of the comparison. The field names are JSON keys of `relay init`."""

    compared: int = 0
    differences: list[Difference] = field(default_factory=list)
    """The differences that contradict the bridge's settings."""
    remarks: list[str] = field(default_factory=list)
    """Differences that may be harmless, and the reason why nothing was compared."""


def compare_records(
    open_database: Callable[[], Database],
    adoption: AdoptionSettings,
    sink: SinkSettings,
    done_rows: int,
    *,
    with_values: bool,
) -> Records:
    """Compare a sample of the rows. A topic or a table that cannot be read in time gives only a remark."""

    def compare() -> Records:
        try:
            with closing(open_database()) as database:
                return _summary(_compare(database, adoption, sink, with_values=with_values), done_rows)
        except (RelayError, SinkUnavailable) as error:
            reason = explain(error, adoption.adapter) if isinstance(error, RelayError) else mask_url(error.reason)
            return Records(remarks=[f"The old poller's records could not be compared: {reason}"])

    remark = f"The comparison did not finish in {TIME_LIMIT_S:g} s. Run relay compare afterwards."
    return _within_time_limit(compare, Records(remarks=[remark]))


def read_habits(settings: SinkSettings, topics: Sequence[str]) -> Habits | None:
    """Return what the topics' newest records show about the old poller; None if they cannot be read in time."""

    def read() -> Habits | None:
        with suppress(SinkUnavailable), closing(settings.sink_class(settings.config)) as sink:
            if isinstance(sink, Comparable):
                return sink.read_habits(topics)
        return None

    return _within_time_limit(read, None)


def _within_time_limit[T](work: Callable[[], T], fallback: T) -> T:
    results = [fallback]
    # The client library has a timeout for each request, but none for a whole search.
    thread = threading.Thread(target=lambda: results.append(work()), name="compare", daemon=True)
    thread.start()
    thread.join(TIME_LIMIT_S)
    return results[-1]


def _compare(
    database: Database, adoption: AdoptionSettings, settings: SinkSettings, *, with_values: bool
) -> Comparison:
    sample = samples.of_adoption(database, adoption, settings.name, SAMPLE_ROWS)
    with closing(settings.sink_class(settings.config)) as sink:
        if not isinstance(sink, Comparable):
            return Comparison()
        rows = sample.by_sink[settings.name]
        if not rows:
            return Comparison()
        comparison = sink.compare(rows, (), with_values=with_values, max_records=MAX_RECORDS)
        if any(difference.code == "resend" for difference in comparison.differences):
            time.sleep(MARKING_S)
            sample.refresh(database)
            return sink.compare(rows, (), with_values=with_values, max_records=MAX_RECORDS)
        return comparison


def _summary(comparison: Comparison, done_rows: int) -> Records:
    records = Records(comparison.compared)
    for difference in comparison.differences:
        code = difference.code.partition(":")[0]
        if difference.is_accepted or difference.cause in ("unsent", "no_topic") or code == "relayed":
            continue
        is_record_part = code in ("topic", "key", "value", "partition", "header")
        is_changed = is_record_part and difference.cause not in ("extra", "grown")
        # A poller that was interrupted leaves a few rows unmarked, and would also send them again.
        is_unmarked = code == "resend" and not difference.cause and 2 * difference.rows > comparison.compared
        # If the topic is in use, but lacks many of the sent rows, the poller writes something else, or somewhere else.
        missing_rows = min(difference.rows, done_rows - comparison.compared) if comparison.has_records else 0
        is_absent = difference.cause in ("absent", "other_values") and 4 * missing_rows > min(done_rows, SAMPLE_ROWS)
        if (is_changed and difference.code not in _TRACE_HEADERS) or is_unmarked or is_absent:
            records.differences.append(difference)
        else:
            records.remarks.append(describe(difference))
    return records


def describe(difference: Difference) -> str:
    """Return a line about a difference, with the options that remove it if they are known."""
    options = " ".join(f"--set {shlex.quote(f'sink.{line}')}" for line in (difference.setting or "").splitlines())
    rows = f"{counted(difference.rows, 'row')}, such as {difference.example}"
    text = f"{difference.code} ({rows}): {difference.what}"
    if options:
        text += f". To match: {options}"
    elif difference.code == "partition" or difference.cause == "lookalike":
        text += f": {difference.advice}"
    return text
