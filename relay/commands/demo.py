"""`relay demo`."""

import sys
from contextlib import nullcontext, redirect_stdout, suppress

import click
from click.core import ParameterSource

from relay.commands.output import print_json
from relay.errors import UsageError


@click.command()
@click.option(
    "--messages",
    type=click.IntRange(100, 100_000),
    default=6000,
    show_default=True,
    help="Number of messages to write, including those that are rolled back.",
)
@click.option(
    "--keep-running", is_flag=True, help="Instead, run a relay and its dashboard with light traffic until Ctrl-C."
)
@click.option("--json", "as_json", is_flag=True, help="Print the result as JSON, and progress to standard error.")
def demo(messages: int, keep_running: bool, as_json: bool) -> None:
    """Run a demonstration on temporary local servers.

    Several connections write messages, which are delivered to a Redis stream, Sidekiq queues, Kafka and SQS. One relay
    is killed on the way. A table then shows what the brokers received. A cut-over with a rollback and a ramp follows.
    All servers are stopped and removed at the end.

    With --keep-running, the demo prints the addresses of its dashboard and database, and commands with which you can
    write a message and look around. Only this machine can reach its servers.
    """
    if keep_running and click.get_current_context().get_parameter_source("messages") is not ParameterSource.DEFAULT:
        raise UsageError("--messages cannot be combined with --keep-running, which writes until you stop it")
    from relay.demo.processes import interrupt_once
    from relay.demo.servers import check_installed

    check_installed()  # Check first, because the next import needs the packages of the `demo` extra.
    from relay.demo import playground, scenario

    interrupt_once()
    with redirect_stdout(sys.stderr) if as_json else nullcontext():
        if keep_running:
            with suppress(KeyboardInterrupt):
                playground.run()
            document: dict[str, object] = {"stopped": True}
        else:
            document = {"sinks": {sink: totals._asdict() for sink, totals in scenario.run(messages).items()}}
    if as_json:
        print_json(document)
