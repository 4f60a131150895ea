"""Runs the sinks' broker checks in parallel, so that all unreachable brokers together cost one timeout."""

import threading
import time
from collections.abc import Collection, Iterable, Iterator
from contextlib import closing, suppress
from functools import partial
from typing import Final

from relay.config.masking import mask_url
from relay.config.settings import SinkSettings
from relay.doctor.backlog import read_backlog
from relay.doctor.checks import Examination
from relay.doctor.kinds import KINDS
from relay.errors import ActionRequired
from relay.telemetry.source_tables import read_adopted
from sinks.base import SinkUnavailable
from sinks.contract.sources import Subscription
from sinks.doctor import NOT_CHECKED, Backlog, Examined, Finding

MAX_DESTINATIONS: Final = 50
"""The maximum number of destinations checked per sink. Writers can choose any number, and each costs requests."""
GRACE_S: Final = 2.0
"""Extra seconds after the timeout, in which a sink can still report why its broker did not respond."""


def examine_brokers(
    examination: Examination, sinks: Iterable[SinkSettings], timeout_s: float, configured: Collection[SinkSettings]
) -> list[Finding]:
    """Return the findings of each sink's broker checks. Without a usable schema, the backlog counts as empty.

    Args:
        timeout_s: the time limit for each broker, in seconds.
        configured: all sinks, of which some may consume the brokers of `sinks`.
    """
    checks = [_BrokerCheck(sink, _subscriptions_to(sink, configured), timeout_s) for sink in sinks]
    for check in checks:
        if examination.has_schema:
            examination.run(f'the backlog of sink "{check.name}"', partial(check.prepare, examination))
    for check in checks:
        check.start()
    deadline = time.monotonic() + timeout_s + GRACE_S
    return [finding._replace(sink=check.name) for check in checks for finding in check.result(deadline)]


def examine_broker(sink: SinkSettings, backlog: Backlog, timeout_s: float) -> list[Finding]:
    """Return the findings about one broker, for messages that are not in the outbox yet."""
    check = _BrokerCheck(sink, [], timeout_s)
    check.backlog = backlog
    check.start()
    return check.result(time.monotonic() + timeout_s + GRACE_S)


def _subscriptions_to(broker: SinkSettings, sinks: Iterable[SinkSettings]) -> list[Subscription]:
    return [sink.subscription for sink in sinks if sink.source is not None and sink.source.name == broker.name]


class _BrokerCheck(threading.Thread):
    """Checks one sink's broker. A daemon thread, because a client library may ignore its timeout."""

    def __init__(self, settings: SinkSettings, subscriptions: list[Subscription], timeout_s: float) -> None:
        super().__init__(name=settings.name, daemon=True)
        self._settings = settings
        self._subscriptions = subscriptions
        self._timeout_s = timeout_s
        self._sink = settings.new_sink()
        self.backlog = Backlog()
        self._findings: list[Finding] = []

    def prepare(self, examination: Examination) -> Iterator[Finding]:
        if isinstance(self._sink, Examined):
            self.backlog = read_backlog(examination.database, self._sink)
            with suppress(ActionRequired):  # Another check reports a missing privilege.
                for table in read_adopted(examination.database):
                    if table.backlog and table.sink in (self.name, None):
                        rows = f"the size, age and destinations of {table.backlog_text} in {table.name}"
                        yield NOT_CHECKED.found(f"{rows}: see relay adopt inventory")._replace(sink=self.name)
        if not self._sink.sole_destination and len(self.backlog.destinations) > MAX_DESTINATIONS:
            description = f"destinations beyond the first {MAX_DESTINATIONS}"
            yield NOT_CHECKED.found(description)._replace(sink=self.name)

    def run(self) -> None:
        try:
            with closing(self._sink):
                # Append one by one, to keep the findings from before a timeout.
                for finding in self._examine():
                    self._findings.append(finding)
        except SinkUnavailable as error:
            self._findings.append(_unreachable(error.reason))
        except Exception as error:  # noqa: BLE001 - a plug-in can raise anything
            description = mask_url(f"could not check its broker: {type(error).__name__}: {error}")
            self._findings.append(KINDS["check_failed"].found(description))

    def result(self, deadline: float) -> list[Finding]:
        self.join(max(0.0, deadline - time.monotonic()))
        timeout_findings = [_unreachable(f"no complete answer within {self._timeout_s:g} s")] if self.is_alive() else []
        return [*self._findings, *timeout_findings]

    def _examine(self) -> Iterator[Finding]:
        if not isinstance(self._sink, Examined):
            qualifier = " beyond a sign of life" if self._sink.ask() else ""
            yield NOT_CHECKED.found(f'its broker{qualifier}: type "{self._settings.type}" has no checks')
            return
        sole_destination = self._sink.sole_destination
        destinations = (sole_destination,) if sole_destination else self.backlog.destinations[:MAX_DESTINATIONS]
        consumed = tuple(
            name for subscription in self._subscriptions for name in subscription.destinations or destinations
        )
        # With `for_handlers` alone, the consumer is in another configuration.
        consumed = consumed or (destinations if self._settings.for_handlers else ())
        backlog = self.backlog._replace(
            destinations=destinations,
            consumed=consumed,
            has_window=bool(self._settings.window),
            lease=self._settings.lease,
        )
        yield from self._sink.examine(backlog, self._timeout_s)


def _unreachable(reason: str) -> Finding:
    return KINDS["broker_unreachable"].found(mask_url(reason), "relay config show")
