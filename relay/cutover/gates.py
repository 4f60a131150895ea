"""What has to hold before a cut-over is finished: after that there is no way back."""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

from relay.adopt.inventory import KindCount
from relay.config.adoptions import AdoptionSettings, CutoverSettings
from relay.cutover.steps import State
from relay.database.connection import Database
from relay.statements import statement
from relay.tables import counted
from sinks.quantities import format_duration


class Gate(NamedTuple):
    """One condition."""

    name: str
    """Its key in `[cutover.NAME.gates]`, or what it is."""
    holds: bool
    found: str


def look_at_gates(
    database: Database, adoption: AdoptionSettings, state: State, native: list[KindCount]
) -> Iterator[Gate]:
    """Every gate that the configuration asks for.

    Args:
        native: what the native table holds.
    """
    asked = {"adoption": adoption.name}
    gates = (adoption.cutover or CutoverSettings()).gates
    yield Gate("share", state.share == 100, f"relays take {state.share} % of the jobs")
    due = sum(count.due + count.running for count in native)
    yield Gate("native", due == 0, f"{counted(due, 'job')} in the native table could run now, or run")
    if gates.quiet:
        seconds = max(database.query(statement("cutover/quiet"), asked)[0][0], 0.0)
        found = f"nobody but relays has written to it for {format_duration(round(seconds))}"
        yield Gate("quiet", seconds >= gates.quiet, f"{found}; asked for: {format_duration(gates.quiet)}")
    if gates.deployed:
        old = database.query(statement("cutover/old_sessions"), asked)
        names = ", ".join(name or role for role, name in old[:3])
        found = f"connections older than the last change of share: {names or 'none'}"
        yield Gate("deployed", not old, found)
