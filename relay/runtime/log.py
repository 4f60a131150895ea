"""The relay's log. It is independent of the global configuration of `logging` and `structlog`, which a local sink's
application may replace.
"""

from typing import Any, Final

import structlog


class Log:
    """A structlog logger. Until `relay.telemetry.logs.configure` has set `target`, it follows the global set-up."""

    def __init__(self) -> None:
        self.target: Any = structlog.get_logger("relay")  # noqa: TID251
        self.is_debug = False
        """True if debug lines are written. Callers skip the work for them otherwise."""

    def __getattr__(self, method: str) -> Any:
        return getattr(self.target, method)


log: Final = Log()
