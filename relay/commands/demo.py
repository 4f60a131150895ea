"""`relay demo`."""

from __future__ import annotations

import sys
from contextlib import nullcontext, redirect_stdout

import click

from relay.commands.output import print_json


@click.command()
@click.option(
    "--messages",
    type=click.IntRange(100, 100_000),
    default=6000,
    show_default=True,
    help="Number of messages to write, including those that are rolled back.",
)
@click.option("--json", "as_json", is_flag=True, help="One JSON document; the story goes to standard error.")
def demo(messages: int, as_json: bool) -> None:
    """Run a demonstration on temporary local servers.

    Several connections write messages, which are delivered to a Redis stream, Sidekiq queues, Kafka and SQS. One relay
    is killed on the way. A table then shows what the brokers received. A cut-over with a rollback and a ramp follows.
    All servers are stopped and removed at the end.
    """
    from relay.demo.processes import interrupt_once
    from relay.demo.servers import check_installed

    check_installed()  # Before the next import, which needs the packages of the extra.
    from relay.demo.scenario import run

    interrupt_once()
    with redirect_stdout(sys.stderr) if as_json else nullcontext():
        totals = run(messages)
    if as_json:
        print_json({"sinks": {sink: line._asdict() for sink, line in totals.items()}})
