"""NATS with JetStream, from Debian."""

from __future__ import annotations

import asyncio
import json
import signal
import tempfile
from collections.abc import Awaitable, Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any, TypeVar
from uuid import uuid4

import pytest
from nats.aio.client import Client
from nats.aio.msg import Msg
from tenacity import retry, retry_if_exception_type, stop_after_attempt

from tests.servers.base import LOCALHOST, free_port, port_open, run_server, wait_until
from tests.servers.debian import debian_root, loaded

DEBIAN_SUITES = {"2.10": "trixie", "2.9": "bookworm", "newest": "sid"}
DEFAULT_VERSION = "2.10"
MAX_PAYLOAD = 200_000
PASSWORD = "s3cret/p@ss"
IN_URL = "s3cret%2Fp%40ss"

USERS = f"""
authorization {{ users = [
  {{ user: relay, password: "{PASSWORD}" }}
  {{ user: narrow, password: "{PASSWORD}",
     permissions: {{ publish: ["*.open.>", "$SYS.REQ.USER.INFO"], subscribe: ["_INBOX.>"] }} }}
] }}
"""
"""The user `narrow` may only publish to subjects whose second token is `open`, and cannot use the JetStream API."""

T = TypeVar("T")

every_nats = pytest.mark.parametrize(
    "nats",
    [pytest.param(version, marks=[] if version == DEFAULT_VERSION else pytest.mark.long) for version in DEBIAN_SUITES],
    indirect=True,
)
"""Runs a test that asks for `nats` once for each version."""


class Nats:
    """A server that can be killed and started again with what it has stored.

    Args:
        settings: the part of its configuration that is about logins, TLS and clusters.
        login: the arguments of nats-py's `connect` with which the tests look at it.
        domain: its JetStream domain.
    """

    def __init__(
        self, folder: Path, stack: ExitStack, version: str, settings: str, login: dict[str, Any], domain: str = ""
    ) -> None:
        self._domain = f", domain: {domain}" if domain else ""
        self.port = free_port()
        self.version = version
        self.login = login
        self._stack = stack
        self._folder = folder
        self._program = loaded(debian_root(DEBIAN_SUITES[version], "nats-server"), "/usr/sbin/nats-server")
        self.start(settings)

    def start(self, settings: str | None = None) -> None:
        file = self._folder / "nats.conf"
        if settings is not None:
            ours = f'listen: "{LOCALHOST}:{self.port}"\nmax_payload: {MAX_PAYLOAD}\n'
            file.write_text(f'{ours}jetstream {{ store_dir: "{self._folder}"{self._domain} }}\n{settings}')
        argv = [*self._program, "--config", file]
        self.server = self._stack.enter_context(
            run_server(argv, ready=lambda: port_open(self.port), name="nats", stop_signal=signal.SIGKILL)
        )

    def restart(self, settings: str | None = None) -> None:
        self.server.kill()
        self.start(settings)

    def url(self, user: str = "relay") -> str:
        return f"nats://{user}:{IN_URL}@{LOCALHOST}:{self.port}"

    def run(self, work: Callable[[Client], Awaitable[T]]) -> T:
        """Run a coroutine function with a client of its own."""

        async def connected() -> T:
            async with Client() as client:
                await client.connect(f"nats://{LOCALHOST}:{self.port}", allow_reconnect=False, **self.login)
                return await work(client)

        return asyncio.run(connected())

    def api(self, subject: str, **content: Any) -> dict[str, Any]:
        """Call the JetStream API; it must succeed."""
        body = json.dumps(content).encode() if content else b""
        answer = json.loads(self.run(lambda client: client.request(f"$JS.API.{subject}", body, timeout=30)).data)
        assert "error" not in answer, answer
        return answer

    def new_stream(self, name: str | None = None, **config: Any) -> str:
        """Create a stream whose subjects begin with its name and a dot."""
        name = name or f"s{uuid4().hex}"
        self.api(f"STREAM.CREATE.{name}", **{"name": name, "subjects": [f"{name}.>"], **config})
        return name

    def change(self, stream: str, **config: Any) -> None:
        self.api(f"STREAM.UPDATE.{stream}", **self.api(f"STREAM.INFO.{stream}")["config"] | config)

    def read(self, stream: str) -> list[Msg]:
        """Return all that a stream holds, as a consumer gets it."""

        async def consume(client: Client) -> list[Msg]:
            jetstream = client.jetstream(timeout=30)
            count = (await jetstream.stream_info(stream)).state.messages
            subscription = await jetstream.subscribe(f"{stream}.>", stream=stream, ordered_consumer=True)
            return [await subscription.next_msg(30) for _ in range(count)]

        return self.run(consume)


@contextmanager
def run_nats(version: str = DEFAULT_VERSION, settings: str = USERS, domain: str = "", **login: Any) -> Iterator[Nats]:
    """Run a server for the length of a `with` block."""
    with ExitStack() as stack:
        folder = stack.enter_context(tempfile.TemporaryDirectory(prefix="relay-test-nats-"))
        yield Nats(Path(folder), stack, version, settings, login or {"user": "relay", "password": PASSWORD}, domain)


@contextmanager
def run_nats_cluster(version: str = DEFAULT_VERSION) -> Iterator[dict[str, Nats]]:
    """Run three servers whose cluster can create replicated streams. Yields them by name."""
    stack, nodes = _start_cluster(version)
    with stack:
        yield nodes


# NATS 2.10 has a race at its start: the sender of Raft messages (server/sendq.go) can read the system account before it
# is stored. About one server in a hundred then drops all its Raft messages until it ends, so waiting does not help.
@retry(retry=retry_if_exception_type(TimeoutError), stop=stop_after_attempt(4), reraise=True)
def _start_cluster(version: str) -> tuple[ExitStack, dict[str, Nats]]:
    ports = [free_port() for _ in range(3)]
    routes = json.dumps([f"nats://{LOCALHOST}:{port}" for port in ports])
    cluster = 'server_name: "n{0}"\ncluster {{ name: c, listen: "{1}:{0}", routes: {2} }}\n'
    with ExitStack() as stack:
        nodes = {
            f"n{port}": stack.enter_context(run_nats(version, cluster.format(port, LOCALHOST, routes) + USERS))
            for port in ports
        }

        def can_replicate() -> bool:
            # A cluster without a leader does not answer, hence the short timeout.
            create = json.dumps({"name": "first", "num_replicas": 3}).encode()
            first = nodes[f"n{ports[0]}"]
            answer = first.run(lambda client: client.request("$JS.API.STREAM.CREATE.first", create, timeout=2)).data
            assert b'"error"' not in answer, answer
            return True

        wait_until(can_replicate, timeout=25, interval=0.3, what="NATS forming a cluster")
        return stack.pop_all(), nodes


@pytest.fixture(scope="session")
def nats(request: pytest.FixtureRequest) -> Iterator[Nats]:
    """The server that the tests of this process share. Each creates streams of its own."""
    with run_nats(getattr(request, "param", DEFAULT_VERSION)) as server:
        yield server
