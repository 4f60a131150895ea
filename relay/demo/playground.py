"""`relay demo --keep-running`: a relay with its dashboard and light traffic, for a newcomer to try commands on."""

import itertools
import os
import secrets
import shlex
import shutil
import sys
import tempfile
import time
from collections.abc import Mapping
from contextlib import ExitStack, closing
from datetime import timedelta
from pathlib import Path
from typing import Any, Final

import click
import psycopg
import redis

from relay.admin.apply import apply
from relay.admin.status import read_status
from relay.basics.statements import statement
from relay.config.load import load
from relay.database.connection import Database
from relay.database.schema import migrate
from relay.demo import servers
from relay.demo.processes import LOCALHOST, free_port, listens, relay, wait_for
from relay.errors import RelayError
from relay.runtime.terminal import cut, one_line
from relay.write.outbox import enqueue, publish

ORDER_INTERVAL_S: Final = 0.5
MAX_PENDING: Final = 1000
"""The number of pending messages at which the demo stops writing, so that a paused sink does not fill the disk."""
MAX_LOG_BYTES: Final = 2**20
WELCOME: Final = """
The demo places two orders per second. Their events go to a Redis stream, and their jobs to a Sidekiq queue.

  dashboard: http://{host}:{DEMO_PORT}/
  user:      demo
  password:  {DEMO_PASSWORD}
  database:  {DEMO_DATABASE}
  Redis:     {DEMO_REDIS}

In another terminal, write a message. It appears here once Redis has it:

  {relay} publish greeting '{{"text": "hello"}}' --key mine

Look around with these, or with any other command:

  {relay} status
  {relay} trace --key mine

Ctrl-C stops the servers, and deletes their data.
"""


def run() -> None:
    """Start the servers and a relay, and place orders until `KeyboardInterrupt`.

    Raises:
        RelayError: the relay or a server has failed.
    """
    click.echo("starting PostgreSQL, Redis, a relay and its dashboard")
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="relay-demo-")))
        url, redis_url = stack.enter_context(servers.postgres_and_redis(folder))
        port = free_port()
        variables = {
            "DEMO_DATABASE": url,
            "DEMO_REDIS": redis_url,
            "DEMO_PORT": str(port),
            "DEMO_PASSWORD": secrets.token_hex(8),
        }
        config = shutil.copyfile(Path(__file__).with_suffix(".toml"), folder / "relay.toml")
        database = stack.enter_context(closing(Database(url)))
        migrate(database)
        apply(database, load(config, variables))
        process = stack.enter_context(relay("the relay", folder, variables))

        def is_ready() -> bool:
            process.check()
            return listens(port) and read_status(database).relays > 0

        wait_for(is_ready, "starting the relay")
        conn = stack.enter_context(closing(psycopg.connect(url, autocommit=True)))
        client = stack.enter_context(closing(redis.Redis.from_url(redis_url)))
        click.echo(WELCOME.format(host=LOCALHOST, relay=_write_command(config, variables), **variables))
        last_entry = b"0"
        for order in itertools.count(1):
            process.check()
            try:
                _place_order(conn, order)
                last_entry = _consume(client, last_entry)
            except (psycopg.Error, redis.RedisError) as error:
                raise RelayError(f"the demo's traffic failed: {error}") from error
            _empty_large_logs(folder)
            time.sleep(ORDER_INTERVAL_S)


def _write_command(config: Path, variables: Mapping[str, str]) -> str:
    """Write a script that runs `relay` on the demo's servers from any terminal, and return its quoted path."""
    script = config.with_name("relay")
    assignments = [f"{name}={value}" for name, value in variables.items()]
    command = shlex.join(["env", *assignments, sys.executable, "-P", "-m", "relay", "--config", str(config)])
    # The terminal's RELAY_DATABASE_URL would override the file, and the message would go to a real database.
    unset = r"""for name in $(env | sed -n 's/^\(RELAY_[A-Za-z0-9_]*\)=.*/\1/p'); do unset "$name"; done"""
    script.write_text(f'#!/bin/sh\n{unset}\nexec {command} "$@"\n', encoding="utf-8")
    script.chmod(0o700)
    return shlex.quote(str(script))


def _place_order(conn: psycopg.Connection, order: int) -> None:
    """Write an order's event and jobs, unless the outbox has `MAX_PENDING` messages."""
    ((pending,),) = conn.execute(statement("demo/demo/pending"))
    if pending < MAX_PENDING:
        with conn.transaction():
            publish(conn, "order.paid", {"id": order}, key=f"customer-{order % 20}", headers={"demo": "traffic"})
            enqueue(conn, "SendReceipt", [order], sink="jobs")
            enqueue(conn, "AskForReview", [order], sink="jobs", run_at=timedelta(seconds=30))


def _consume(client: Any, last_entry: bytes) -> bytes:
    """Discard the queued jobs, and print the user's stream entries after the id `last_entry`. Return the newest id."""
    client.delete("queue:default")
    for entry, fields in client.xrange("events", b"(" + last_entry):
        if b"header:demo" not in fields:
            text = b" ".join(fields.get(name, b"") for name in (b"kind", b"payload")).decode(errors="replace")
            click.echo(f'delivered to the Redis stream "events": {one_line(cut(text, 200))}')
        last_entry = entry
    return last_entry


def _empty_large_logs(folder: Path) -> None:
    for log in folder.glob("*.log"):
        if log.stat().st_size > MAX_LOG_BYTES:
            os.truncate(log, 0)
