"""The gates of a cut-over, as far as the dashboard's database roles can check them."""

from collections.abc import Callable, Iterable
from datetime import UTC, datetime
from typing import NamedTuple

from relay.adopt.cutover import gates
from relay.adopt.cutover.gates import Gate
from relay.adopt.inventory.report import count_jobs, read_skipped
from relay.config.adoptions import AdoptionSettings
from relay.config.settings import SinkSettings
from relay.dashboard.queries import BoundedDatabase, Panel, PanelReader


class GateResult(NamedTuple):
    """The result of one gate. `passes` is None if it could not be checked, and `found` then says why."""

    name: str
    passes: bool | None
    found: str


def costly_gates(
    viewer: PanelReader, operator: PanelReader, adoption: AdoptionSettings, sink: SinkSettings | None
) -> Panel[list[GateResult]]:
    """Check the gates that scan the jobs table or the dead messages. Reading message headers needs `operator`."""

    def native(database: BoundedDatabase) -> Iterable[Gate]:
        return gates.native_gates(adoption, count_jobs(database, adoption), read_skipped(database, adoption, sink))

    results = [
        *_check(viewer, "native", native),
        *_check(operator, "dead", lambda database: gates.sink_gates(database, adoption)),
        *_check(viewer, "horizon", lambda database: gates.horizon_gates(database, adoption)),
    ]
    return Panel(results, at=datetime.now(UTC))


def quick_gates(viewer: PanelReader, adoption: AdoptionSettings, share: int) -> list[GateResult]:
    """Check the gates that need no scan. Unlike the command, this leaves recording the table's clients to relays."""
    return [
        GateResult(*gates.share_gate(share)),
        *_check(viewer, "shadow", lambda database: gates.shadow_gates(database, adoption)),
        *_check(viewer, "verified, quiet, deployed", lambda database: gates.recorded_gates(database, adoption)),
        GateResult(
            "workers", None, f"the dashboard does not ask the broker; run: relay cutover status {adoption.name}"
        ),
    ]


def _check(reader: PanelReader, name: str, read: Callable[[BoundedDatabase], Iterable[Gate]]) -> list[GateResult]:
    panel = reader.panel(lambda database: [GateResult(*gate) for gate in read(database)], primary=True)
    return [GateResult(name, None, panel.problem)] if panel.problem else panel.value or []
