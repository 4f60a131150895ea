"""`relay doctor`."""

from __future__ import annotations

import logging
import re
from typing import TYPE_CHECKING, Any, Final

import click

from relay.commands import Globals
from relay.commands.options import VariableOption, duration
from relay.commands.output import print_json
from relay.config.key_paths import nearest
from relay.errors import CheckFailed, UsageError
from relay.runtime.terminal import counted, one_line, shown

if TYPE_CHECKING:
    from sinks.doctor import Finding

SECTIONS: Final = {"problem": "findings", "advice": "advice", "unchecked": "unchecked"}
"""The key in the `--json` output for each level of finding, in the order of output."""
COLOURS: Final = {"problem": "red", "advice": "yellow", "unchecked": "cyan"}


@click.command(context_settings={"show_default": True})
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
@click.option("--strict", is_flag=True, help="Also exit with code 3 for advice and incomplete checks.")
@click.option("--max-age", type=duration, default="5m", help="Longest time that a transaction may block vacuum.")
@click.option(
    "--max-xids",
    type=click.IntRange(1),
    default=1_000_000,
    help="Maximum age, in transaction ids, at which a replication slot or standby feedback may block vacuum.",
)
@click.option("--timeout", type=duration, default="10s", help="Time limit for each statement and each broker.")
@click.option(
    "--sink",
    "sinks",
    multiple=True,
    envvar="OUTBOX_RELAY_DOCTOR_SINKS",
    cls=VariableOption,
    metavar="NAME",
    help="Check only this sink's broker and jobs, as needed by relay run --sink NAME. May be repeated.",
)
@click.pass_obj
def doctor(
    options: Globals, as_json: bool, strict: bool, max_age: float, max_xids: int, timeout: float, sinks: tuple[str, ...]
) -> None:
    """Check the database, the configuration and the brokers, without changing anything.

    Each finding says what is wrong, why it matters, and how to fix it. The exit code is 3 if there is a problem. To
    check the backlog, dead messages and open circuits, use: relay status --check
    """
    from relay.doctor.report import examine
    from relay.doctor.vacuum import Limits

    if not timeout:
        raise UsageError("expected a --timeout above zero, got 0")
    # Silence the logs of sinks and their libraries: the findings report the same problems.
    logging.basicConfig(handlers=None if options.debug else [logging.NullHandler()])
    settings = options.usable()
    sink_names = [*settings.sinks, *settings.broken]
    for sink in sinks:
        if sink not in sink_names:
            raise UsageError(f'--sink: expected a configured sink ({nearest(sink, sink_names)}), got "{sink}"')
    findings = examine(settings, lambda: options.settings(brokers=False), Limits(max_age, max_xids), timeout, sinks)
    by_level = {level: [finding for finding in findings if finding.kind.level == level] for level in SECTIONS}
    if as_json:
        print_json({key: [*map(_json_fields, by_level[level])] for level, key in SECTIONS.items()})
    else:
        for level in SECTIONS:
            for finding in by_level[level]:
                _print(finding)
        problems, advice, unchecked = map(len, by_level.values())
        click.echo(f"{counted(problems, 'problem')}, {counted(advice, 'piece')} of advice, {unchecked} not checked")
    if failures := findings if strict else by_level["problem"]:
        raise CheckFailed(f"found: {', '.join(dict.fromkeys(finding.kind.code for finding in failures))}")


def _json_fields(finding: Finding) -> dict[str, Any]:
    kind = finding.kind
    return {
        "code": kind.code,
        "sink": finding.sink,
        "what": finding.what,
        "why": kind.why,
        "fix": kind.fix,
        "command": finding.command,
        "language": finding.command and _language(finding.command),
        "page": kind.page,
    }


def _language(command: str) -> str:
    return "sql" if command.endswith(";") else "shell"


def _print(finding: Finding) -> None:
    kind = finding.kind
    title = click.style(f"{kind.level.upper()} {shown(kind.code)}", fg=COLOURS[kind.level], bold=True)
    sink = f'sink "{finding.sink}": ' if finding.sink else ""
    click.echo(f"{title}: {one_line(sink + finding.what)}")
    lines = {"why": kind.why, "fix": kind.fix}
    if finding.command:
        lines[_language(finding.command)] = finding.command
    # A plug-in's finding links to a URL. Built-in findings link to the manual that ships with the package.
    page = re.sub(r"^docs/", "relay docs ", kind.page)
    for label, text in {**lines, "page": page}.items():
        click.echo(f"  {label + ':':7}{shown(text)}")
    click.echo()
