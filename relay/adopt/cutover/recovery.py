"""Returns stranded jobs to the native table, without a relay and without a change of share."""

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from relay.adopt.cutover import steps
from relay.adopt.cutover.reservations import Reservations
from relay.adopt.libraries import table_checks
from relay.adopt.libraries.table_locks import begin_moving
from relay.adopt.polling.conversion import MoveMode
from relay.basics.statements import statement
from relay.config.adoptions import AdoptionSettings
from relay.database.connection import Database
from relay.errors import UsageError


class Recovered(NamedTuple):
    """The numbers of jobs that `recover` has restored (`back`) or moved (`sent`). The field names are JSON keys."""

    back: int
    sent: int
    refused: dict[str, int]
    """The number of jobs that stay reserved, by the reason."""


def recover(
    database: Database, adoption: AdoptionSettings, sources: Sequence[str], renamed: Mapping[str, str]
) -> Recovered:
    """Return the adoption's reserved jobs to its table. Those that the table refuses become messages.

    Args:
        sources: other tables whose reserved jobs belong to this adoption, named as in `stranded.find`.
        renamed: the new name of each saved column that cannot be matched automatically, or "" if it was dropped.

    Raises:
        ActionRequired: the cut-over was never started, or the settings do not match the table.
        UsageError: a source has no reserved jobs, or a new name is not a column of the table.
    """
    state = steps.read_state(database, adoption.name)
    if state is None:
        raise steps.not_started(adoption.name)
    params = {"adoption": adoption.name}
    with database.transaction() as conn:
        table_checks.check(conn, adoption, thorough=False)
        if unknown_columns := set(renamed.values()) - {"", *adoption.adapter.installed[adoption.adapter.table]}:
            raise UsageError(
                f'--renamed: expected a column of {".".join(adoption.adapter.table)}, got "{min(unknown_columns)}"'
            )
        for source in sources:
            if not conn.execute(statement("adopt/cutover/stranded/take_over"), {**params, "source": source}).rowcount:
                raise UsageError(f'--from: expected a table as relay status --check names it, got "{source}"')
        log_id = steps.log(conn, adoption.name, "recover", {"from": list(sources), "renamed": dict(renamed)})
    reservations = Reservations(adoption, renamed=renamed)
    mode = MoveMode(0, may_return=state.finished_at is None)
    total_jobs = 0
    while True:
        with steps.naming_missing_grants(database, adoption), database.transaction() as conn:
            begin_moving(conn, adoption.adapter, adoption.name)
            steps.refuse_missing_grants(conn, adoption)
            jobs = reservations.return_late(conn, mode)
        if not jobs:
            break
        total_jobs += jobs
    restored_jobs = reservations.returned.back
    steps.add_details(database, log_id, {"back": restored_jobs, "sent": total_jobs - restored_jobs})
    return Recovered(restored_jobs, total_jobs - restored_jobs, dict(reservations.returned.refused))
