"""Compares each message of a local sink with what its job declares, before the job runs."""

from sinks.base import SinkConfig
from sinks.basics.events import Events
from sinks.contract.concurrency import Call
from sinks.contract.declared import AFTER_BROKER, Rewrite, missing
from sinks.local.definition import Limits
from sinks.local.handlers import HandlerMap
from sinks.local.options import LocalOptions

log = Events("sinks.local")


class Declarations:
    """The declarations of one sink's jobs.

    Args:
        limits: the jobs' limits by kind, as reported by the process that imported the jobs.
    """

    def __init__(self, config: SinkConfig[LocalOptions], limits: HandlerMap[Limits]) -> None:
        self._config = config
        self._limits = limits
        self._has_warned_of_key = config.ordered

    def rewrite(self, call: Call) -> Rewrite | None:
        """Return a `Rewrite` if the message must be updated with its job's options first, or None if it can run now."""
        message = call.messages[0]
        config = self._config
        if (limits := self._limits.handler(message.kind)) is None:
            return None
        if (job_options := limits.declared) is None:
            return None
        if job_options and config.options.consume is not None:
            job_options = {name: value for name, value in job_options.items() if name in AFTER_BROKER}
        options = missing(job_options, config.name, message.key, message.headers) if job_options else None
        if options:
            return Rewrite(options={**options, "is_marked": True})
        if limits.max_attempts is not None and _must_store_max_attempts(call, limits.max_attempts):
            # A crash may have used up attempts of a message that never started.
            return Rewrite(options={"max_attempts": max(limits.max_attempts, message.attempts)})
        if message.key is not None and not self._has_warned_of_key:
            self._has_warned_of_key = True
            text = "jobs with one key can run at the same time, because the sink is not ordered"
            log.warning(text, code="job_key_unordered", sink=config.name, kind=message.kind)
        return None


def _must_store_max_attempts(call: Call, max_attempts: int) -> bool:
    """Return whether the sink's `max_attempts` and the job's disagree on whether this attempt is the last.

    If so, the job's limit must be stored in the row, because the relay that recovers from a crash sees only the row. A
    message consumed from a broker has no row.
    """
    message = call.messages[0]
    origin = call.origin
    limits_disagree = (message.attempts >= max_attempts) != (message.attempts >= origin.max_attempts)
    return limits_disagree and message.id > 0 and message.id not in origin.own_max_attempts
