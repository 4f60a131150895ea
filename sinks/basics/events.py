"""Log events of sinks."""

import logging
from typing import Any, ClassVar, Final

RELAY_HANDLER: Final = "outbox-relay"
"""The name of the handler that a relay adds to the root logger, unless the application installs its own handler."""


class Events(logging.LoggerAdapter[logging.Logger]):
    """A logger whose events have a stable `code`, and any further fields, beside their text:
    `log.info("…", code="queue_gone")`.
    """

    relay_logger: ClassVar[logging.Logger | None] = None
    """The logger of a running relay. If set, it gets all events, regardless of the application's logging set-up."""

    def __init__(self, name: str) -> None:
        super().__init__(logging.getLogger(name))

    def isEnabledFor(self, level: int) -> bool:
        return (self.relay_logger or self.logger).isEnabledFor(level)

    def log(self, level: int, msg: object, *args: object, **fields: Any) -> None:
        (self.relay_logger or self.logger).log(level, msg, *args, exc_info=fields.pop("exc_info", None), extra=fields)
