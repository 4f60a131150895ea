"""`relay watchdog`."""

from __future__ import annotations

import signal
from contextlib import closing
from typing import TYPE_CHECKING

import click

from relay.commands import Globals
from relay.commands.output import print_json
from relay.errors import RelayError, UsageError
from relay.runtime.terminal import print_table

if TYPE_CHECKING:
    from relay.watchdog.watchdog import Decision, WatchdogReport

TITLES = ("SERVER", "PID", "ROLE", "APPLICATION", "STATE", "HELD", "RULE", "ACTION")
STOP_SIGNALS = {signal.SIGTERM, signal.SIGINT}


@click.command()
@click.option("--once", is_flag=True, help="Check once, list the sessions that are over their limit, and exit.")
@click.option("--dry-run", is_flag=True, help="Only report sessions, regardless of the configuration.")
@click.option("--json", "as_json", is_flag=True, help="Log in JSON. With --once, print the sessions as a JSON list.")
@click.pass_obj
def watchdog(options: Globals, once: bool, dry_run: bool, as_json: bool) -> None:
    """End sessions that block vacuum for longer than [[watchdog.rules]] allow.

    Sessions are only reported unless [watchdog] has dry_run = false. The watchdog never ends a backup, a replication
    sender, autovacuum, or a session of a role with more privileges than its own.
    """
    from relay.config.watchdog import load_watchdog
    from relay.watchdog.loop import new_watchdog, watching

    base = options.base()
    settings = load_watchdog(base.sources)
    if not settings.rules:
        raise UsageError(
            'expected [[watchdog.rules]], such as one with role = "app" and limit = "5m", got none; '
            "add one to the configuration; see: relay docs operations/vacuum.md#watchdog"
        )
    settings = settings.model_copy(update={"dry_run": dry_run or settings.dry_run})
    options.start_logging(base.log)
    if once:
        with closing(new_watchdog(base, settings)) as checker:
            _report(checker.check(), as_json=as_json)
        return
    # Block the signals before the thread starts, so that it inherits the mask and no signal interrupts a check.
    signal.pthread_sigmask(signal.SIG_BLOCK, STOP_SIGNALS)
    with watching(base, settings):
        signal.sigwait(STOP_SIGNALS)
    if as_json:
        print_json({"stopped": True})


def _report(report: WatchdogReport, *, as_json: bool) -> None:
    """Print each session that is over its limit, and what the watchdog did about it.

    Raises `RelayError` afterwards if a server could not be checked.
    """
    from relay.watchdog.termination import session_fields

    if as_json:
        print_json(
            [
                {**session_fields(violation), "action": action, "reason": reason}
                for violation, action, reason in report.decisions
            ]
        )
    elif report.decisions:
        print_table(TITLES, [_row(decision) for decision in report.decisions])
    elif not report.failures:
        click.echo("no session is over its limit")
    if report.failures:
        raise RelayError("; ".join(f"{server}: {reason}" for server, reason in report.failures.items()))


def _row(decision: Decision) -> list[str]:
    violation, action, reason = decision
    session = violation.session
    session_cells = (session.server, session.pid, session.role, session.application, session.state)
    action_text = f"{action}: {reason}" if reason else action
    return [
        *(str(cell or "-") for cell in session_cells),
        f"{violation.held:,.0f}s",
        str(violation.rule_index),
        action_text,
    ]
