"""An HTTP server for load, in a process of its own.

`POST /hook` counts a webhook. With a file, the server first checks its signature, and appends it there. `POST /` plays
SNS, and counts the entries of a `PublishBatch`.
"""

from __future__ import annotations

import base64
import json
import re
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from http.client import HTTPConnection
from pathlib import Path
from typing import NamedTuple

from aiohttp import web
from standardwebhooks import Webhook

from tests.servers.base import LOCALHOST, Server, free_port, port_open, run_server

KEY = b"the signing key of the tests"
SECRET = "whsec_" + base64.b64encode(KEY).decode()
PUBLISHED = "<R><PublishBatchResult><Successful>%s</Successful><Failed/></PublishBatchResult></R>"


class FastReceiver(NamedTuple):
    server: Server
    port: int

    @property
    def url(self) -> str:
        return f"http://{LOCALHOST}:{self.port}"

    def take(self) -> int:
        """The number of messages since the last call."""
        connection = HTTPConnection(LOCALHOST, self.port, timeout=30)
        try:
            connection.request("DELETE", "/count")
            return int(connection.getresponse().read())
        finally:
            connection.close()


@contextmanager
def run_fast_receiver(port: int | None = None, file: Path | None = None) -> Iterator[FastReceiver]:
    """`file` gets a line of JSON for each webhook: its `Idempotency-Key` and its body."""
    port = port or free_port()
    argv = [sys.executable, "-m", __name__, str(port), *([file] if file else [])]
    with run_server(argv, ready=lambda: port_open(port), name="receiver", cwd=Path(__file__).parents[2]) as server:
        yield FastReceiver(server, port)


def serve(port: str, file: str | None = None) -> None:
    count = 0
    checker = Webhook(SECRET)
    log = Path(file).open("ab", buffering=0) if file else None  # noqa: SIM115 - open until the process is killed

    async def answer(request: web.BaseRequest) -> web.Response:
        nonlocal count
        body = await request.read()
        if request.path == "/count":
            taken, count = count, 0
            return web.Response(text=str(taken))
        if request.path == "/":
            ids = re.findall(r"\.Id=(\w+)", body.decode())
            count += len(ids)
            members = "".join(f"<member><Id>{one}</Id><MessageId>{one}</MessageId></member>" for one in ids)
            return web.Response(text=PUBLISHED % members)
        if log:
            checker.verify(body, dict(request.headers))
            log.write(json.dumps([request.headers["Idempotency-Key"], body.decode()]).encode() + b"\n")
        count += 1
        return web.Response(status=204)

    app = web.Application(client_max_size=2**27)
    app.router.add_route("*", "/{path:.*}", answer)
    web.run_app(app, host=LOCALHOST, port=int(port), access_log=None, shutdown_timeout=0.1)


if __name__ == "__main__":
    serve(*sys.argv[1:])
