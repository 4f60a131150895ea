"""Limits the age of a boto3 client's connections. botocore would keep a busy connection even after a DNS change."""

import time
from typing import Any

from urllib3.exceptions import ClosedPoolError

from sinks.contract.options import MAX_AGE_S


def limit_connection_age(client: Any) -> None:
    """Make a boto3 client replace its connections every `MAX_AGE_S`. Running requests are not interrupted."""
    renewed_at = time.monotonic()

    def renew(**_: Any) -> None:
        nonlocal renewed_at
        if (now := time.monotonic()) - renewed_at >= MAX_AGE_S:
            renewed_at = now
            client.close()  # The client stays usable, and keeps its credentials.

    client.meta.events.register("before-send", renew)
    client.meta.events.register("needs-retry", _repeat_if_pool_closed)


def _repeat_if_pool_closed(caught_exception: Exception | None, **_: Any) -> int | None:
    """Make botocore retry at once if a request was never sent because its pool was closed. The result is the delay.

    Before version 2, urllib3 closes a pool even if another thread is about to take a connection from it.
    """
    return 0 if caught_exception and isinstance(caught_exception.__context__, ClosedPoolError) else None
