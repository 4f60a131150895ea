"""A guard around the operator's `oauth_cb`.

If that function fails, confluent-kafka drops its error, and a new client waits 10 s for a token before it gives up.
"""

from collections.abc import Callable
from typing import Any

from sinks.base import SinkUnavailable

LONGEST_ERROR = 300


class TokenCallback:
    """A callable for librdkafka's `oauth_cb` that calls `fetch`, and turns its failures into `SinkUnavailable`.

    `config` is the option `sasl.oauthbearer.config`, which librdkafka passes to the function.
    """

    def __init__(self, fetch: Callable[[Any], Any], config: str | None) -> None:
        self._fetch = fetch
        self._config = config
        self._last_fetch_succeeded = False
        self.failure: str | None = None
        """The error of the last fetch; None if it succeeded."""

    def __call__(self, config: str | None) -> Any:
        self._last_fetch_succeeded = False
        try:
            token = self._fetch(config)
        except Exception as error:  # The function is the operator's, and may raise anything.
            self.failure = reason = f"oauth_cb failed: {type(error).__name__}: {error}"[:LONGEST_ERROR]
            raise SinkUnavailable(reason, unknown=False) from error
        match token:
            case tuple((str(), int() | float(), *_)):
                self._last_fetch_succeeded = True
                self.failure = None
                return token
            case _:
                expected = "a tuple of the token as text and its expiry in seconds since 1970"
                self.failure = reason = f"oauth_cb: expected {expected}, got {type(token).__name__}"
                raise SinkUnavailable(reason, unknown=False)

    def load(self) -> None:
        """Fetch a token unless the last fetch succeeded. Raises `SinkUnavailable` with the function's error."""
        if not self._last_fetch_succeeded:
            self(self._config)
