"""An endpoint's URL: a fixed origin, and a template for the path and query that escapes a message's values."""

import re
from typing import Final
from urllib.parse import quote, unquote

from yarl import URL

from sinks.base import Message, Unsendable
from sinks.template import Template
from sinks.wire import quoted

LONGEST_TARGET: Final = 8000
"""The maximum bytes of a path and query. RFC 9110, section 4.1, recommends that every server accept this length."""

_PARTS: Final = re.compile(r"(?i)(https?://[^/?#]+)((?:\{[^{}]*\}|[^?#])*)(\?(?:\{[^{}]*\}|[^#])*)?")
_SYNTAX: Final = "/?:@!$&'()*+,;=%"
"""The characters that keep their meaning in the fixed parts of a URL."""
_DOT_SEGMENT: Final = re.compile(r"[/\\]\.\.?(?:[/\\;]|\Z)")


class UrlTemplate:
    """A configured URL. Raises `ValueError` if it is invalid; no error quotes it, as its path may be a secret."""

    def __init__(self, text: str) -> None:
        parts = _PARTS.fullmatch(text.strip())
        if parts is None:
            raise ValueError('a URL that begins with "https://" or "http://" and has no "#"')
        if "{" in parts[1] or "}" in parts[1]:
            raise ValueError("placeholders only in the path and the query: the host comes from the configuration alone")
        try:
            server = URL(parts[1])
            self.origin = server.origin()
            """The scheme, host and port."""
            if not server.port or not re.fullmatch(r"[\w.:%-]+", server.raw_host or ""):
                raise ValueError
            (server.raw_host or "").encode("idna")  # The resolver will encode the host in the same way.
        except ValueError:
            raise ValueError("a URL with a valid host and port") from None
        has_login = server.user is not None or bool(server.password)
        self.login = (server.user or "", server.password or "") if has_login else None
        """The user and password before the host."""
        self._path = Template(parts[2] or "/")
        self._query = Template(parts[3]) if parts[3] else None
        if _DOT_SEGMENT.search(unquote(self._path.example())):
            raise ValueError('a path without the segments "." and ".."')
        self.varies = bool(self._path.places - {"sink"})
        """True if the path depends on the message."""
        self._prefix = str(self.origin)
        self._is_fixed = not self.varies and not (self._query and self._query.places)
        self._fixed: URL | None = None

    def render(self, message: Message, sink: str) -> URL:
        """Return a message's URL. Raises `Unsendable` if it lacks a value, or one would lead to another path."""
        if self._fixed is not None:
            return self._fixed
        pieces = self._path.pieces(message, sink)
        path = _join(pieces)
        # Escaping does not help here: servers and proxies decode "%2E" and "%2F" before they resolve a path.
        if ("", True) in pieces or _DOT_SEGMENT.search(unquote(path)):
            # Quote only the invalid value, because the rest of the path may be a secret.
            invalid_values = [
                text
                for text, is_placeholder in pieces
                if is_placeholder and (not text or _DOT_SEGMENT.search(f"/{text}"))
            ]
            detail = f": {quoted(invalid_values[0])}" if invalid_values else ""
            raise Unsendable(f'url: a value in the path is empty, or has a segment "." or ".."{detail}')
        target = path
        if self._query:
            target += _join(self._query.pieces(message, sink))
        if len(target) > LONGEST_TARGET and not self._is_fixed:
            raise Unsendable(f"url: the path and query have {len(target)} bytes, limit {LONGEST_TARGET}")
        url = URL(self._prefix + target, encoded=True)
        self._fixed = url if self._is_fixed else None
        return url


def _join(pieces: list[tuple[str, bool]]) -> str:
    return "".join(
        [quote(text, "" if is_placeholder else _SYNTAX, errors="surrogatepass") for text, is_placeholder in pieces]
    )
