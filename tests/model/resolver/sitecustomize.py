"""Python's start-up in a relay of the model: one name leads each relay by a way of its own.

All relays must deliver to what their files call the same place, or they wait for each other. So the files have a name,
and MODEL_PORTS says, for each name, behind which port of this machine that is for this relay.

With MODEL_BEATS, a relay also notes the time in that folder while it is awake, and its jobs learn its process id.
"""

from __future__ import annotations

import json
import os
import socket
import sys
import threading
import time
from typing import Any

PORTS: dict[str, int] = json.loads(os.environ.get("MODEL_PORTS", "{}"))
_resolve = socket.getaddrinfo


def _getaddrinfo(host: Any, port: Any, *arguments: Any, **keys: Any) -> Any:
    if host in PORTS:
        return _resolve("127.0.0.1", PORTS[host], *arguments, **keys)
    return _resolve(host, port, *arguments, **keys)


def _beat(path: str) -> None:
    file = os.open(path, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o644)
    while True:
        os.write(file, b"%f\n" % time.monotonic())
        time.sleep(0.1)


socket.getaddrinfo = _getaddrinfo
if "MODEL_BEATS" in os.environ and "MODEL_RELAY" not in os.environ and "run" in sys.orig_argv:
    os.environ["MODEL_RELAY"] = str(os.getpid())
    threading.Thread(target=_beat, args=[f"{os.environ['MODEL_BEATS']}/beats-{os.getpid()}"], daemon=True).start()
