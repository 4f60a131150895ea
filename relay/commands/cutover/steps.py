"""`relay cutover`: an adopted queue moves to its sink by share, and back."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from typing import TYPE_CHECKING

import click

from relay.commands import Globals
from relay.commands.common import confirm, database_of, print_json
from relay.commands.sinks_table import age
from relay.errors import CheckFailed, ConfigError, UsageError
from relay.tables import counted, one_line, print_table, progress

if TYPE_CHECKING:
    from datetime import datetime

    from relay.config.adoptions import AdoptionSettings
    from relay.cutover.standing import Leaks, Standing
    from relay.database.connection import Database

LONGEST_LOOK_S = 3600.0
"""Looking through a large table takes its time."""


@click.group()
def cutover() -> None:
    """Move an adopted queue to its sink by share, and back."""


@cutover.command()
@click.argument("name")
@click.pass_obj
def start(options: Globals, name: str) -> None:
    """Start the cut-over of adoption NAME with a share of 0: relays take no more of its jobs."""
    from relay.cutover import steps

    with _adoption(options, name) as (database, adoption, _):
        steps.start(database, adoption)
    click.echo(f'the cut-over "{name}" has started: native workers run every job. Next: relay cutover set {name} 10')


@cutover.command("set")
@click.argument("name")
@click.argument("share", type=click.IntRange(0, 100))
@click.pass_obj
def set_share(options: Globals, name: str, share: int) -> None:
    """Let relays take SHARE percent of the jobs, from now on."""
    _change(options, name, share, "set")
    click.echo(f'relays take {share} % of the jobs of "{name}"')


@cutover.command()
@click.argument("name")
@click.pass_obj
def pause(options: Globals, name: str) -> None:
    """Let relays take no more jobs. Those that they have are still sent."""
    _change(options, name, 0, "pause")
    click.echo(f'relays take no more jobs of "{name}"; those that they have are sent')


@cutover.command()
@click.argument("name")
@click.option("--yes", is_flag=True, help="Do not ask.")
@click.option("--json", "as_json", is_flag=True, help="One JSON document.")
@click.pass_obj
def rollback(options: Globals, name: str, yes: bool, as_json: bool) -> None:
    """Let relays take no more jobs, and put those that wait back into the native table.

    Nothing is delivered to the sink meanwhile. Interrupted, run it again. What may have been sent already is not put
    back.
    """
    from relay.cutover.rollback import roll_back

    say = partial(click.echo, err=True)
    with _adoption(options, name, timeout=LONGEST_LOOK_S) as (database, adoption, sink):
        ours = _look(database, adoption).relay
        if not yes:
            confirm(
                f'{counted(ours.can_return, "job")} of "{name}" go back; nothing is sent to {sink} meanwhile. Go on?'
            )
        try:
            with progress("jobs", ours.can_return) as advance:
                done = roll_back(database, adoption, sink, say=say, advance=advance)
        except BaseException:
            say(f'nothing is delivered to sink "{sink}" until this has finished: run it again')
            raise
        left = _look(database, adoption).relay
    if as_json:
        print_json({"back": done.back, "refused": dict(done.refused), "sent": left.waiting, "dead": left.dead})
        return
    click.echo(f'native workers run every job of "{name}"; {counted(done.back, "job")} went back')
    for reason, jobs in done.refused.items():
        click.echo(f"{counted(jobs, 'job')} did not go back, as the native table refuses them ({one_line(reason)})")
    if left.waiting:
        click.echo(f"{counted(left.waiting, 'message')} stay, and are sent")
    if left.dead:
        click.echo(f"{counted(left.dead, 'dead message')} stay: relay dead list --sink {sink}")


@cutover.command()
@click.argument("name")
@click.pass_obj
def finish(options: Globals, name: str) -> None:
    """End the cut-over, if its gates hold. Relays go on to take every job; there is no way back."""
    from relay.cutover import steps
    from relay.cutover.standing import figures

    with _adoption(options, name) as (database, adoption, _):
        standing = _look(database, adoption)
        shut = [f"{gate.name}: {gate.found}" for gate in standing.gates if not gate.holds]
        if shut:
            raise CheckFailed(f'the cut-over "{name}" is not finished: {"; ".join(shut)}')
        steps.finish(database, name, figures(standing))
    click.echo(f'the cut-over "{name}" is finished')


@cutover.command()
@click.argument("name")
@click.option("--json", "as_json", is_flag=True, help="One JSON document.")
@click.pass_obj
def status(options: Globals, name: str, as_json: bool) -> None:
    """Show both sides, the gates and the last steps."""
    with _adoption(options, name) as (database, adoption, sink):
        standing = _look(database, adoption)
    if as_json:
        print_json({"adoption": name, "sink": sink, **standing.document()})
    else:
        _print(name, sink, adoption, standing)


@cutover.command()
@click.argument("name")
@click.option("--json", "as_json", is_flag=True, help="One JSON document.")
@click.pass_obj
def leaks(options: Globals, name: str, as_json: bool) -> None:
    """Show who else used the native table since the last change of share.

    Exit code 3 if there is anybody. Relays look every two seconds: a client that connects only for a moment may be
    missed, but not the rows that it inserts.
    """
    from relay.cutover.standing import find_leaks

    with _adoption(options, name) as (database, adoption, _):
        found = find_leaks(database, adoption)
    if as_json:
        print_json({**found._asdict(), "sessions": [session._asdict() for session in found.sessions]})
    else:
        _print_leaks(found)
    if any(found):
        raise CheckFailed(f'the native table of "{name}" is still used')


def _print_leaks(found: Leaks) -> None:
    if found.sessions:
        titles = ("ROLE", "APPLICATION", "ADDRESS", "", "FIRST SEEN", "LAST SEEN")
        rows = [
            (*one[:3], "writes" if one.writes else "reads", _time(one.first_seen), _time(one.last_seen))
            for one in found.sessions
        ]
        print_table(titles, rows)
    for worker in found.workers:
        click.echo(one_line(f"native {worker} is alive"))
    if found.inserted_at is not None:
        click.echo(f"new jobs were last written there at {_time(found.inserted_at)}")


def _change(options: Globals, name: str, share: int, step: str) -> None:
    from relay.cutover import steps
    from relay.cutover.standing import figures

    with _adoption(options, name) as (database, adoption, _):
        steps.set_share(database, name, share, step=step, figures=figures(_look(database, adoption)))


def _look(database: Database, adoption: AdoptionSettings) -> Standing:
    from relay.cutover.standing import look

    return look(database, adoption)


@contextmanager
def _adoption(
    options: Globals, name: str, timeout: float | None = None
) -> Iterator[tuple[Database, AdoptionSettings, str]]:
    """The database, the adoption, and the sink that its jobs go to."""
    from relay.config.adoptions import usable_adoption
    from relay.config.tree import nearest

    with database_of(options, "relay cutover", timeout=timeout) as (database, settings):
        known = list(settings.sources.at("adopt") or ())
        if name not in known:
            raise UsageError(f'expected a configured adoption ({nearest(name, known)}), got "{name}"')
        adoption = usable_adoption(settings.sources, name)
        if adoption.sink is None:
            raise ConfigError([f"adopt.{name}.sink: expected a configured sink, as a cut-over needs one, got nothing"])
        yield database, adoption, adoption.sink


def _print(name: str, sink: str, adoption: AdoptionSettings, standing: Standing) -> None:
    state, native, ours = standing.state, standing.native, standing.relay
    table = ".".join(adoption.at.table)
    ended = "" if state.finished_at is None else f"; finished {_time(state.finished_at)}"
    click.echo(f"cut-over {name}: relays take {state.share} % since {_time(state.changed_at)}{ended}")
    rate = "" if native.per_second is None else f"; {native.per_second:.2f} new a second"
    click.echo(
        f"native, {table}: {native.due:,} due, {native.scheduled:,} scheduled, {native.retrying:,} retrying, "
        f"{native.running:,} running, {native.failed:,} failed; oldest {age(native.oldest_seconds)}{rate}"
    )
    click.echo(
        f"relay, sink {sink}: {ours.waiting:,} waiting, {ours.failed_before:,} of them failed before, "
        f"{ours.dead:,} dead; oldest {age(ours.oldest_seconds)}; {ours.can_return:,} can go back"
    )
    gates = [("holds" if gate.holds else "open", gate.name, gate.found) for gate in standing.gates]
    print_table(("", "GATE", "FOUND"), gates)
    steps = [(_time(step.at), step.step, f"{step.share} %", step.person or step.role) for step in standing.log]
    print_table(("AT", "STEP", "SHARE", "BY"), steps)


def _time(moment: datetime) -> str:
    return f"{moment:%Y-%m-%d %H:%M:%S}Z"
