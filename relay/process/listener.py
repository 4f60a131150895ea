"""The thread that receives notifications from writers. Notifications only lower the latency, because polling alone
would deliver every message.
"""

import secrets
import time
from collections.abc import Callable, Collection
from contextlib import closing
from typing import Any

import psycopg

from relay.adopt.adoptions import Adoptions
from relay.basics.statements import statement
from relay.database.connection import Database
from relay.database.failures import translated
from relay.database.poolers import keeps_backend
from relay.errors import ActionRequired, DatabaseUnavailable, RelayError
from relay.process.context import Context
from relay.process.watches import Watches
from relay.runtime.log import log
from relay.runtime.outage_retries import Backoff
from relay.runtime.shutdown import Shutdown
from relay.runtime.timers import Interval, period_s

PROBE_INTERVAL_S = 10.0
"""Seconds between probes, which check that notifications still arrive."""
ALARMING_USAGE = 0.5
"""When this fraction of PostgreSQL's notification queue is used, writers stop notifying and the relay logs a warning.
"""
PROBE_TIMEOUT_S = 5.0
"""Seconds that a probe may take to arrive."""
MIN_GAP_S, MAX_GAP_S = 0.001, 0.05
"""The bounds of the pause between two wake-ups, in seconds. The pause doubles while wake-ups lead to no claim."""
CHECK_INTERVAL_S = 0.2
"""Seconds between checks for a shutdown, and for the relay entering or leaving standby."""
CLAIM_CHECK_INTERVAL_S = 0.005
"""Seconds between checks whether the last wake-up led to a claim."""
POLL_REQUEST = ",*"
"""The payload suffix with which a writer asks the relay to poll, because the budget of notifications is running out.
See sql/functions/notify.sql.
"""
ADOPTION_PREFIX = "adopt:"
"""The prefix of a payload that names an adopted table instead of a sink. See sql/functions/source_tables.sql."""
POLL_FOR_S = 1.0
"""Seconds for which the listener polls after a `POLL_REQUEST`. Writers under load repeat the request five times a
second.
"""
POLL_INTERVAL_S = 0.005
"""The shortest pause between these polls, in seconds."""
POLL_SHARE = 0.1
"""The largest fraction of the time that these polls may take."""
FLOOD_NOTIFICATIONS = 50_000
"""The number of notifications between two probes that counts as a flood. The writers' budget allows far fewer."""
FLOOD_PAUSE_S = 10.0
"""Seconds for which the listener disconnects during a flood."""


class _Flood(Exception):
    """More notifications arrive than are worth reading."""


class WakeUps:
    """Throttles wake-ups that find no messages, because any role that can connect can send notifications.

    Args:
        wake: wakes the workers of these sinks.
        claims: returns the number of claims that the workers have made.
    """

    def __init__(self, wake: Callable[[Collection[str]], None], claims: Callable[[], int], shutdown: Shutdown) -> None:
        self._wake = wake
        self._claims = claims
        self._shutdown = shutdown
        self._woken_at = 0.0
        self._claims_at_wake_up = 0
        """The number of claims at the last wake-up."""
        self._wasted_wake_ups = 0
        """The number of wake-ups in a row that led to no claim."""

    def now(self, sinks: Collection[str]) -> None:
        """Wake these sinks' workers. If the previous wake-up led to no claim, double the pause in `wait`."""
        self._wasted_wake_ups = self._wasted_wake_ups + 1 if self._claims() == self._claims_at_wake_up else 0
        self._claims_at_wake_up = self._claims()
        self._woken_at = time.monotonic()
        self._wake(sinks)

    def wait(self) -> bool:
        """Wait until the pause is over, or the last wake-up has led to a claim. Return whether there was any wait."""
        has_waited = False
        while self._claims() == self._claims_at_wake_up:
            remaining_s = self._woken_at + self._gap() - time.monotonic()
            if remaining_s <= 0:
                break
            has_waited = True
            if self._shutdown.wait(min(remaining_s, CLAIM_CHECK_INTERVAL_S)):
                break
        return has_waited

    def _gap(self) -> float:
        return min(MIN_GAP_S * 2.0 ** min(self._wasted_wake_ups, 30), MAX_GAP_S)


class Listener:
    """Runs LISTEN, and wakes the workers of the sinks that a notification names.

    A firewall, or a pooler in transaction mode, can drop notifications without an error. So the listener regularly
    sends itself a probe, on a channel of its own. While the relay stands by for all its sinks, the listener keeps its
    connection but listens only to calls for help, on that channel. While writers skip notifications to stay within
    their budget, the listener polls for all its sinks with one statement.

    Args:
        claims: as in `WakeUps`.
    """

    def __init__(self, context: Context, watches: Watches, claims: Callable[[], int], adoptions: Adoptions) -> None:
        self._adoptions = adoptions
        self._watches = watches
        self._context = context
        self._database = context.database("listener", listen=True)
        self._prober = context.database("probe", listen=True)
        """A second connection, which is open only while a proxy or a pooler is tested."""
        self._is_backend_shared = False
        """True once a pooler was seen to share the backend between clients. The test is not repeated, because a second
        test might miss the sharing.
        """
        self._poll_until = 0.0
        self._poll_timer = Interval(POLL_INTERVAL_S)
        self.channel = f"relay_probe_{secrets.token_hex(4)}"
        self._has_probe_arrived = False
        self._received_since_probe = 0
        self._payloads: set[str] = set()
        """The payloads of the notifications that have not been passed on yet."""
        self._wake_ups = WakeUps(watches.wake, claims, context.shutdown)
        self._metrics = context.metrics
        self._shutdown = context.shutdown
        self.is_listening = False
        """True if the last probe arrived."""

    def run(self) -> None:
        backoff = Backoff(0.5, 30.0)
        while not self._shutdown.is_set():
            try:
                self._listen(backoff)
            except _Flood:
                self._pause_for_flood()
                continue
            except RelayError as error:
                self._fall_back_to_polling(backoff, str(error))
            except psycopg.Error as error:
                self._fall_back_to_polling(backoff, str(translated(error)))
            self._shutdown.wait(backoff.next())
            while self._context.pool.needs_room and not self._shutdown.is_set():
                self._shutdown.wait(CHECK_INTERVAL_S)
        self._database.close()

    def _listen(self, backoff: Backoff) -> None:
        conn = self._database.connection()
        # During a flood, a statement's response is delayed behind the notifications. Without a handler, psycopg would
        # buffer all of them.
        conn.add_notify_handler(self._on_notification)
        if self._database.pooled:
            self._test_pooler(conn)
        while not self._shutdown.is_set():
            conn.execute(statement("process/process/listen"), prepare=False)
            self._subscribe_to_probe(conn, self._database)
            if not self.is_listening:
                log.info("notifications arrive", code="notifications_available")
            self.is_listening = True
            self._metrics.listener_up.set(1)
            backoff.reset()
            # Wake the workers, because notifications were missed while the relay was not listening.
            self._watches.wake_all()
            while self._receive_for(conn, PROBE_INTERVAL_S):
                self._send_probe(conn, self._database)
            conn.execute(
                statement(
                    "process/process/unlisten_to_writers" if self._watches.is_on_call else "process/process/unlisten"
                )
            )
            while not (self._watches.wants_notifications or self._shutdown.is_set()):
                self._receive(conn, CHECK_INTERVAL_S)  # This call raises if the connection breaks.

    def _test_pooler(self, conn: psycopg.Connection[Any]) -> None:
        """Raise `ActionRequired` unless the notifications of other sessions come through the pooler or proxy."""
        self._is_backend_shared = self._is_backend_shared or not keeps_backend(
            self._database.query, self._database.query_on_new_connection
        )
        if self._is_backend_shared:
            raise ActionRequired("this pooler does not forward notifications: set listen_url to a direct connection")
        # Listen only on the probe's channel. If the subscription is left behind in a shared backend, it is harmless,
        # because nobody else notifies that channel.
        with closing(self._prober):
            self._subscribe_to_probe(conn, self._prober)

    def _subscribe_to_probe(self, conn: psycopg.Connection[Any], sender: Database) -> None:
        conn.execute(
            statement("process/process/listen_to_probe").replace("$probe", self.channel).encode(), prepare=False
        )
        self._send_probe(conn, sender)

    def _send_probe(self, conn: psycopg.Connection[Any], sender: Database) -> None:
        self._has_probe_arrived = False
        self._received_since_probe = 0
        ((usage, _, is_read_only),) = sender.query(statement("process/process/notify_probe"), {"channel": self.channel})
        self._check_queue_usage(usage)
        if is_read_only:
            # After a switch-over, the former primary may keep running, and still deliver probes.
            raise ActionRequired("the server is read-only, so nobody writes messages there")
        deadline = time.monotonic() + PROBE_TIMEOUT_S
        while not (self._has_probe_arrived or self._shutdown.is_set()):
            if time.monotonic() >= deadline:
                raise ActionRequired("notifications do not arrive: is listen_url a direct connection?")
            if sinks := self._receive(conn, CHECK_INTERVAL_S):
                self._wake_ups.now(sinks)

    def _check_queue_usage(self, usage: float) -> None:
        self._metrics.notify_queue_usage.set(usage)
        if usage >= ALARMING_USAGE:
            log.warning(
                "notification queue is filling up: some session listens and never reads",
                code="notification_queue_filling",
                usage=round(usage, 2),
            )

    def _receive_for(self, conn: psycopg.Connection[Any], seconds: float) -> bool:
        """Forward notifications to the workers for `seconds`. Return False early if the relay stops or stands by."""
        deadline = time.monotonic() + seconds
        while self._watches.wants_notifications and not self._shutdown.is_set():
            if time.monotonic() >= deadline:
                return True
            wait_s = self._poll() if time.monotonic() < self._poll_until else CHECK_INTERVAL_S
            if sinks := self._receive(conn, wait_s):
                if self._wake_ups.wait():
                    # Combine all notifications that arrived during the pause into one wake-up.
                    while more_sinks := self._receive(conn, 0.0):
                        sinks |= more_sinks
                        if time.monotonic() >= deadline:
                            break
                self._wake_ups.now(sinks)
        return False

    def _poll(self) -> float:
        """Wake the workers of the sinks that have ready messages, if a poll is due. Return the seconds to wait."""
        if self._poll_timer.is_due():
            started_at = time.monotonic()
            if sinks := self._watches.begin_poll():
                params = {"sinks": sinks, "waits": [0.0] * len(sinks), **self._context.floors()}
                rows = self._database.query(statement("process/process/ready_sinks"), params)
                self._watches.wake([sink for (sink,) in rows])
            self._poll_timer.restart(
                period_s(
                    time.monotonic() - started_at, POLL_SHARE, shortest_s=POLL_INTERVAL_S, longest_s=POLL_FOR_S / 2
                )
            )
        return min(self._poll_timer.remaining, CHECK_INTERVAL_S)

    def _receive(self, conn: psycopg.Connection[Any], seconds: float) -> set[str]:
        """Return the sinks that the pending notifications name. Wait up to `seconds` if none is pending."""
        if self._context.pool.needs_room:
            raise DatabaseUnavailable("the database refuses a connection for delivery, so the listener closes its own")
        # psycopg does not allow a handler together with `notifies()`.
        conn.remove_notify_handler(self._on_notification)
        notifications = list(conn.notifies(timeout=0.0 if self._payloads else seconds, stop_after=1))
        conn.add_notify_handler(self._on_notification)
        for notification in notifications:
            self._on_notification(notification)
        payloads, self._payloads = self._payloads, set()
        if must_poll := any(payload.endswith(POLL_REQUEST) for payload in payloads):
            self._poll_until = time.monotonic() + POLL_FOR_S
        names = {payload.removesuffix(POLL_REQUEST) for payload in payloads}
        tables = {name for name in names if name.startswith(ADOPTION_PREFIX)}
        self._adoptions.notified({name.removeprefix(ADOPTION_PREFIX) for name in tables}, may_miss_some=must_poll)
        return self._watches.named_by(names - tables)

    def _on_notification(self, notification: psycopg.Notify) -> None:
        self._received_since_probe += 1
        if self._received_since_probe > FLOOD_NOTIFICATIONS:
            raise _Flood
        if notification.channel != self.channel:
            self._payloads.add(notification.payload)
        elif notification.payload:
            self._watches.on_call_for_help(notification.payload)
        else:
            self._has_probe_arrived = True

    def _pause_for_flood(self) -> None:
        """Disconnect for `FLOOD_PAUSE_S`, and wake the workers at fixed intervals meanwhile.

        A listener that falls behind wakes nobody in time, and lets PostgreSQL's notification queue fill up.
        """
        log.warning("some session floods the channel with notifications; polling", code="notification_flood")
        self._database.close()
        self._payloads = set()
        self._received_since_probe = 0
        deadline = time.monotonic() + FLOOD_PAUSE_S
        while time.monotonic() < deadline and not self._shutdown.wait(MAX_GAP_S):
            self._watches.wake(self._watches.named_by({"*"}))

    def _fall_back_to_polling(self, backoff: Backoff, reason: str) -> None:
        if self.is_listening or backoff.failures == 0:
            log.warning("notifications do not arrive; polling", code="notifications_unavailable", reason=reason)
        self.is_listening = False
        self._metrics.listener_up.set(0)
        self._database.close()
