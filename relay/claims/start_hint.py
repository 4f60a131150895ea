"""The id after which a claim of rows starts to scan the index.

While a session holds an old snapshot, vacuum cannot remove delivered messages from the index, and a scan from the start
of the index reads all of them. So a worker resumes after the last claimed id. That id is only a hint, because ids
commit out of order and other relays release messages. A periodic *full* scan finds the messages that the hint has
skipped, and usually takes at most 5 % of the time. It starts at the sink's watermark, which a long job or an open
transaction can hold back.
"""

import math
import threading
import time
from typing import NamedTuple

from relay.runtime.timers import period_s

FULL_SCAN_SHARE = 0.05
"""The largest fraction of the time that full scans may take."""
LONGEST_PAUSE_S = 5.0
"""The maximum pause between two full scans, in seconds. The pause grows with a scan's duration, but a slow scan may
only have waited for a lock or the disk. The cap limits the resulting delay for messages that only a full scan finds.
"""
SCAN_IN_PROGRESS_WAIT_S = 0.01
"""The seconds after which a worker checks again while another worker is running the full scan."""


class Scan(NamedTuple):
    """One claim's scan of the index."""

    after: int
    """The scan reads ids above this one; 0 for all."""
    is_full: bool
    started: float
    watermark: int = 0


class StartHint:
    """The id after which the next claim of an unordered sink scans for messages. The sink's workers in a process share
    the hint, so each skips the rows that the others have claimed.
    """

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._after_id = 0
        self._highest_claimed_id = 0
        self._full_scan_at = 0.0
        self._full_scan_started = -math.inf

    def until_full_scan(self, since: float) -> float | None:
        """Return the seconds until a full scan is due; None if one has begun after `since`, a `time.monotonic()`."""
        if self._full_scan_started > since:
            return None
        return (
            SCAN_IN_PROGRESS_WAIT_S
            if self._full_scan_at == math.inf
            else max(self._full_scan_at - time.monotonic(), 0.0)
        )

    def start(self, watermark: int = 0) -> Scan:
        """Return where a claim must scan: from `watermark` if a full scan is due. Call `succeeded` or `failed` next."""
        with self._lock:
            now = time.monotonic()
            is_full = now >= self._full_scan_at
            if is_full:
                self._full_scan_at = math.inf  # Only one worker at a time runs a full scan.
            return Scan(watermark if is_full else max(watermark, self._after_id), is_full, now, watermark)

    def succeeded(self, scan: Scan, last_id: int | None, seconds: float) -> None:
        """Move the start of the next scan to after `last_id`, the highest id that `scan` claimed (None if it found
        nothing). After a full scan, also schedule the next full scan, based on the `seconds` that this scan took on the
        server.
        """
        with self._lock:
            if scan.is_full:
                self._full_scan_started = scan.started
                pause_s = period_s(seconds, FULL_SCAN_SHARE) - seconds
                self._full_scan_at = time.monotonic() + min(pause_s, LONGEST_PAUSE_S)
            if last_id is not None:
                self._highest_claimed_id = max(self._highest_claimed_id, last_id)
            if scan.is_full and last_id is not None:
                # `last_id` may be a returned message (see `sink_bounds.py`), whose id is below the scan's start. The
                # next scan need not go back that far.
                self._after_id = max(last_id, scan.after)
            # If this condition is false, `_after_id` was lowered during the scan, as by `go_back`, and must stay low.
            elif scan.after <= max(self._after_id, scan.watermark):
                # An empty scan shows that nothing is ready up to the highest id claimed so far.
                self._after_id = max(self._after_id, self._highest_claimed_id if last_id is None else last_id)

    def failed(self, scan: Scan) -> None:
        """If `scan`, which ended in an error, was a full scan, make the next one full too."""
        if scan.is_full:
            with self._lock:
                self._full_scan_at = 0.0

    def forget(self) -> None:
        """Force a full scan, and forget all ids, because they may have come from another server."""
        with self._lock:
            self._after_id = self._highest_claimed_id = 0
            self._full_scan_at = 0.0
            self._full_scan_started = -math.inf

    def go_back(self, message_id: int) -> None:
        """Make the next scan start at or before this message, which is ready again."""
        with self._lock:
            self._after_id = min(self._after_id, message_id - 1)
