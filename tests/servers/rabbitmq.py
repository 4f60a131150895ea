"""RabbitMQ from conda-forge: one node with one scheduler and its own port mapper, so that nothing is left running."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import tempfile
import warnings
from collections.abc import Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager
from itertools import islice
from pathlib import Path
from typing import Any, NamedTuple
from uuid import uuid4

import pika
import pytest
from pika.adapters.blocking_connection import BlockingChannel

from tests.servers.base import LOCALHOST, free_port, port_open, run_server
from tests.servers.certificates import new_certificates
from tests.servers.given import given
from tests.servers.packages import conda_program

VERSION = "4.2.5"
OLDEST = "3.10.8"
MAX_MESSAGE_SIZE = 500_000
PASSWORD = "s3cret/p@ss"
IN_URL = "s3cret%2Fp%40ss"
CHEAP = "+S 1:1 +SDcpu 1:1 +SDio 2 +sbwt none +sbwtdcpu none +sbwtdio none"

DEFINITIONS = {
    "vhosts": [{"name": "/"}],
    "users": [{"name": name, "password": PASSWORD, "tags": ""} for name in ("relay", "narrow")],
    "permissions": [
        {"user": "relay", "vhost": "/", "configure": ".*", "write": ".*", "read": ".*"},
        {"user": "narrow", "vhost": "/", "configure": "^$", "write": r"^amq\.topic$", "read": "^$"},
    ],
    "topic_permissions": [{"user": "narrow", "vhost": "/", "exchange": "amq.topic", "write": "^open", "read": "^$"}],
}
"""The user `narrow` may only publish to `amq.topic`, with routing keys that begin with `open`."""


class Delivery(NamedTuple):
    routing_key: str
    properties: pika.BasicProperties
    body: bytes


def environment(prefix: Path, folder: Path) -> dict[str, str]:
    """Return the variables of a node that is installed at `prefix`, and has all its files in `folder`."""
    return {
        "PATH": f"{prefix}/bin:{os.environ['PATH']}",
        "HOME": str(folder),
        "LC_ALL": "C.UTF-8",
        "ERL_CRASH_DUMP_SECONDS": "0",
        "ERL_FLAGS": CHEAP,
        "RABBITMQ_CONFIG_FILE": str(folder / "rabbitmq.conf"),
        "RABBITMQ_ENABLED_PLUGINS_FILE": str(folder / "enabled_plugins"),
        "RABBITMQ_MNESIA_BASE": str(folder / "data"),
        "RABBITMQ_LOG_BASE": str(folder),
        "RABBITMQ_LOGS": "-",
        "RABBITMQ_SCHEDULER_BIND_TYPE": "u",
    }


def evaluate(prefix: Path, env: Mapping[str, str], address: str, expression: str) -> str:
    """Return the value of an Erlang expression, from the node whose distribution port is at `address`.

    `rabbitmqctl` would start a virtual machine for each question, which can take minutes beside busy processes.
    """
    argv = [prefix / "lib/erlang/bin/erl_call", "-address", address, "-r", "-e"]
    answer = subprocess.check_output(argv, input=f"{expression}.\n", text=True, env={**os.environ, **env}, timeout=60)
    if not answer.startswith("{ok, "):
        raise RuntimeError(f"{expression} failed: {answer}")
    return answer.strip().removeprefix("{ok, ").removesuffix("}")


@contextmanager
def channel_at(url: str) -> Iterator[BlockingChannel]:
    # Its successor cannot simply read a queue, and the sink uses neither.
    with warnings.catch_warnings(action="ignore", category=DeprecationWarning):
        connection = pika.BlockingConnection(pika.URLParameters(url))
    with connection:
        yield connection.channel()


class RabbitMq:
    """A node that can be killed and started again with what it has stored. Its TLS port asks for a certificate."""

    def __init__(self, folder: Path, stack: ExitStack, version: str, plugins: Sequence[str], settings: str) -> None:
        self.port, self.tls_port, mapper_port = free_port(), free_port(), free_port()
        self.certificates = new_certificates(folder)
        self._stack = stack
        self._prefix = conda_program("rabbitmq-server", "rabbitmq-server", version).parents[1]
        (folder / "definitions.json").write_text(json.dumps(DEFINITIONS))
        (folder / "enabled_plugins").write_text(f"[{','.join(plugins)}].")
        (folder / "rabbitmq.conf").write_text(f"""
listeners.tcp.1 = {LOCALHOST}:{self.port}
listeners.ssl.1 = {LOCALHOST}:{self.tls_port}
ssl_options.cacertfile = {self.certificates.ca_file}
ssl_options.certfile = {self.certificates.cert_file}
ssl_options.keyfile = {self.certificates.key_file}
ssl_options.verify = verify_peer
ssl_options.fail_if_no_peer_cert = true
distribution.listener.interface = {LOCALHOST}
load_definitions = {folder}/definitions.json
max_message_size = {MAX_MESSAGE_SIZE}
{settings}
""")
        self._env = environment(self._prefix, folder) | {
            "ERL_EPMD_ADDRESS": LOCALHOST,
            "ERL_EPMD_PORT": str(mapper_port),
            "RABBITMQ_NODENAME": "rabbit@localhost",
            "RABBITMQ_DIST_PORT": str(free_port()),
        }
        # Erlang would otherwise start one as a daemon.
        stack.enter_context(
            run_server([self._prefix / "bin/epmd"], ready=lambda: port_open(mapper_port), env=self._env)
        )
        self.start()

    def start(self) -> None:
        program = self._prefix / "lib/rabbitmq/sbin/rabbitmq-server"
        self.server = self._stack.enter_context(
            run_server([program], ready=self._serves, env=self._env, timeout=120, stop_signal=signal.SIGKILL)
        )

    def restart(self) -> None:
        self.server.kill()
        self.start()

    def url(self, user: str = "relay") -> str:
        return f"amqp://{user}:{IN_URL}@{LOCALHOST}:{self.port}"

    def evaluate(self, expression: str) -> str:
        return evaluate(self._prefix, self._env, f"{LOCALHOST}:{self._env['RABBITMQ_DIST_PORT']}", expression)

    def channel(self) -> AbstractContextManager[BlockingChannel]:
        return channel_at(self.url())

    def new_queue(self, name: str | None = None, kind: str = "classic", **arguments: Any) -> str:
        """Declare a durable queue. `max_length=1` gives it the argument `x-max-length`."""
        name = name or f"q-{uuid4().hex}"
        table = {f"x-{key.replace('_', '-')}": value for key, value in {"queue_type": kind, **arguments}.items()}
        with self.channel() as channel:
            channel.queue_declare(name, durable=True, arguments=table)
        return name

    def bind(self, queue: str, exchange: str, routing_key: str) -> None:
        """Bind a queue to a topic exchange, which is declared if need be."""
        with self.channel() as channel:
            channel.exchange_declare(exchange, "topic", durable=True, passive=exchange.startswith("amq."))
            channel.queue_bind(queue, exchange, routing_key)

    def take(self, queue: str) -> list[Delivery]:
        """Consume all that a queue holds."""
        with self.channel() as channel:
            count = channel.queue_declare(queue, passive=True).method.message_count
            # With `auto_ack`, messages that arrive after the count would be consumed and lost.
            deliveries = channel.consume(queue) if count else iter(())
            taken = []
            for method, properties, body in islice(deliveries, count):
                # A quorum queue stops delivering while too many messages are unacknowledged.
                channel.basic_ack(method.delivery_tag)
                taken.append(Delivery(method.routing_key, properties, body))
        return taken

    def _serves(self) -> bool:
        if not (port_open(self.port) and port_open(self.tls_port)):
            return False
        with self.channel():
            return True


@contextmanager
def run_rabbitmq(version: str = VERSION, plugins: Sequence[str] = (), settings: str = "") -> Iterator[RabbitMq]:
    """Run a node for the length of a `with` block. `settings` are further lines of `rabbitmq.conf`."""
    with ExitStack() as stack:
        folder = stack.enter_context(tempfile.TemporaryDirectory(prefix="relay-test-rabbitmq-"))
        yield RabbitMq(Path(folder), stack, version, plugins, settings)


@pytest.fixture(scope="session")
def rabbitmq() -> Iterator[RabbitMq]:
    """The node that the tests of this process share. Each declares queues of its own."""
    with run_rabbitmq(given("RABBITMQ_VERSION") or VERSION) as node:
        print("RabbitMQ", node.evaluate("rabbit_misc:version()"))
        yield node
