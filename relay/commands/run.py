"""`relay run`."""

from contextlib import ExitStack
from threading import Thread

import click

from relay.commands import Globals
from relay.commands.dashboard_server import dashboard_server
from relay.commands.options import VariableOption
from relay.commands.output import print_json
from relay.config.key_paths import nearest
from relay.errors import UsageError


@click.command()
@click.option("--sink", "sinks", multiple=True, metavar="S", help="Serve only this sink; may be repeated.")
@click.option("--drain", is_flag=True, help="Exit 0 once nothing is due or claimed, however long that takes.")
@click.option(
    "--http", metavar="ADDR:PORT", help="Serve /livez, /readyz and /metrics at this address; overrides [http]."
)
@click.option(
    "--stop-timeout",
    envvar="OUTBOX_RELAY_STOP_TIMEOUT",
    cls=VariableOption,
    metavar="DURATION",
    help="Time to shut down: your supervisor's delay from SIGTERM to SIGKILL. Default: 10s, or none with --grace.",
)
@click.option("--grace", help="Time for sends and jobs to finish at shutdown. Default: what --stop-timeout allows.")
@click.option("--processes", type=int, metavar="N", help="Run N relay processes, to use N cores; overrides [run].")
@click.option(
    "--setup",
    is_flag=True,
    envvar="OUTBOX_RELAY_SETUP",
    cls=VariableOption,
    help="Install the schema, and prepare the adopted tables, if that is needed. This removes nothing.",
)
@click.option("--json", "as_json", is_flag=True, help="Log in JSON, overriding log.format.")
@click.pass_obj
def run(
    options: Globals,
    sinks: tuple[str, ...],
    drain: bool,
    http: str | None,
    stop_timeout: str | None,
    grace: str | None,
    processes: int | None,
    setup: bool,
    as_json: bool,
) -> None:
    """Deliver messages until stopped.

    After a first SIGTERM or Ctrl-C, the relay finishes its claims. After a second one, it releases them and exits at
    once. With --drain, the exit code is 1 after a failure or a signal.
    """
    from relay.commands.init.container import apply_variables
    from relay.commands.init.table import set_up_table
    from relay.config import dashboard, watchdog
    from relay.config.settings import MAX_PROCESSES
    from relay.process.first_process import leave_first_process
    from relay.process.processes import Parent, forked
    from relay.process.service import Service

    setup = apply_variables(options, set_up_table, has_consent=setup)
    base = options.base(warn=False)  # The service logs the warnings.
    for sink in sinks:
        if sink not in base.sink_names:
            raise UsageError(f'--sink: expected a configured sink ({nearest(sink, base.sink_names)}), got "{sink}"')
    grace_s = _seconds("--grace", grace)
    timeout_s = _seconds("--stop-timeout", stop_timeout)
    processes = base.run.processes if processes is None else processes
    if not 1 <= processes <= MAX_PROCESSES:
        raise UsageError(f"--processes: expected a number from 1 to {MAX_PROCESSES}, got {processes}")
    leave_first_process()
    setup_threads: list[Thread] = []

    def set_up() -> None:
        from relay.commands.init.setup import set_up_for_run

        setup_threads.append(set_up_for_run(options, retries=not drain))

    with forked(processes, base) as role, ExitStack() as side_services:
        settings = options.usable()
        options.start_logging(settings.log, with_pid=processes > 1)
        if isinstance(role, Parent) and dashboard.runs_with_relay(settings.sources):
            side_services.enter_context(dashboard_server(settings).in_thread())
        if isinstance(role, Parent) and watchdog.runs_with_relay(settings.sources):
            from relay.watchdog.loop import watching

            side_services.enter_context(watching(settings))
        Service(
            settings, options.usable, sinks, drain=drain, http=http, grace=grace_s, stop_timeout=timeout_s, role=role
        ).run(set_up if setup and isinstance(role, Parent) else None)
    if drain:
        for thread in setup_threads:
            thread.join()
    if as_json:
        print_json({"stopped": True})


def _seconds(option: str, duration: str | None) -> float | None:
    from sinks.quantities import parse_duration

    try:
        return None if duration is None else parse_duration(duration)
    except ValueError as error:
        raise UsageError(f'{option}: expected {error}, got "{duration}"') from error
