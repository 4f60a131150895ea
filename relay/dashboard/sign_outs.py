"""The sessions that users have ended. A cookie is only signed, so a copy of it would otherwise stay valid."""

import hashlib
import threading
import time

from relay.basics.statements import statement
from relay.dashboard.access import SESSION_S
from relay.dashboard.queries import Pool


class SignOuts:
    """Remembers ended sessions, each by its CSRF token, until their cookies have expired. Thread-safe.

    Args:
        shared: the connections through which other processes learn of a sign-out; None to keep it in memory only.
    """

    def __init__(self, shared: Pool | None) -> None:
        self._shared = shared
        self._lock = threading.Lock()
        self._ended_at: dict[bytes, float] = {}

    def add(self, token: str) -> None:
        """End a session. Raises as `Database.query` does, but this process refuses the session even then."""
        now = time.time()
        with self._lock:
            self._ended_at = {digest: at for digest, at in self._ended_at.items() if at > now - SESSION_S}
            self._ended_at[_digest(token)] = now
        if self._shared:
            with self._shared.borrow() as database:
                params = {"digest": _digest(token), "seconds": SESSION_S}
                database.query(statement("dashboard/dashboard/end_session"), params)

    def has(self, token: str) -> bool:
        """Return whether a session has ended. Raises as `Database.query` does."""
        if _digest(token) in self._ended_at:
            return True
        if self._shared is None:
            return False
        with self._shared.borrow() as database:
            return bool(database.query(statement("dashboard/dashboard/ended_session"), {"digest": _digest(token)}))


def _digest(token: str) -> bytes:
    return hashlib.sha256(token.encode()).digest()
