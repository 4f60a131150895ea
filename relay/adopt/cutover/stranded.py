"""Finds stranded jobs: reserved jobs that are neither moved nor restored.

A stranded job has not run, although its row in the native table is marked as done or deleted.

A role can reserve jobs from any table that it may change, so the source table must be checked. Relays take only jobs
from the adopted table, or from a table that had the same name earlier, according to the cut-over's log. An operator
must confirm any other table with `relay cutover recover --from`.
"""

import shlex
import time
from typing import Final, NamedTuple

from relay.basics.statements import statement
from relay.config.adoptions import AdoptionSettings
from relay.database.connection import Database
from relay.database.decoding import time_of

GRACE_S: Final = 10.0
"""Seconds beyond the head start after which a reserved job counts as stranded, even if a relay is ready."""
UNKNOWN_HEAD_START_S: Final = 60.0
"""The head start that is assumed for an adoption which this configuration lacks."""
MAX_WAIT_S: Final = 5.0
"""Seconds for which `count_still_reserved` waits for a relay."""


class Fault(NamedTuple):
    """A problem that keeps a cut-over from working as configured, and needs an operator. The fields are JSON keys."""

    code: str
    """The code under which `relay doctor` reports the fault."""
    cause: str
    command: str
    """The command that fixes the fault, once the operator has followed any instructions in `cause`."""

    def text(self) -> str:
        return f"{self.cause}: {self.command}"


def adoptions_with_jobs(database: Database) -> list[str]:
    """Return the names of the adoptions that have reserved jobs."""
    return [name for (name,) in database.query(statement("adopt/cutover/stranded/adoptions"))]


def find(database: Database, name: str, adoption: AdoptionSettings | None) -> list[Fault]:
    """Return a fault for each table with stranded jobs of the adoption `name`. `adoption` is None if unconfigured."""
    schema, table = adoption.adapter.table if adoption else (None, None)
    seconds = (adoption.head_start if adoption else UNKNOWN_HEAD_START_S) + GRACE_S
    params = {"adoption": name, "schema": schema, "table": table, "seconds": seconds}
    faults = []
    for source, jobs, is_adopted_table, is_refused in database.query(statement("adopt/cutover/stranded/jobs"), params):
        origin = "a dropped table" if source.isdigit() else source
        command = f"relay cutover recover {name}"
        if adoption is None:
            advice = f"this configuration has no valid [adopt.{name}]; start a relay that has it, or add it and run"
        elif not is_adopted_table:
            advice = f"relays do not recognize that table; if it used to be {schema}.{table}, run"
            command += f" --from {shlex.quote(source)}"
        elif is_refused:
            advice = "they can be neither moved nor restored; to see why, run"
        else:
            advice = "no relay has taken them; start one, or return them to the table"
        cause = f"jobs of {origin} that have not run, and are stranded in relay.reserved_jobs: {jobs:,}; {advice}"
        faults.append(Fault("reserved_jobs_stranded", cause, command))
    return faults


def count_still_reserved(database: Database, name: str) -> int:
    """Return how many of the jobs that are reserved now are still there after a relay has had time to take them.

    Later jobs do not count, as some are always reserved while the application writes jobs.
    """
    deadline = time.monotonic() + MAX_WAIT_S
    cutoff = None
    while True:
        params = {"adoption": name, "at": None if cutoff is None else time_of(cutoff)}
        ((jobs, cutoff, has_ready_relay),) = database.query(statement("adopt/cutover/stranded/older"), params)
        if not jobs or not has_ready_relay or time.monotonic() > deadline:
            return int(jobs)
        time.sleep(0.1)


def still_reserved_message(name: str, jobs: int) -> str:
    """Return the error message for `jobs` jobs that are still reserved according to `count_still_reserved`."""
    return (
        f'jobs of "{name}" that have not run, and are left in relay.reserved_jobs: {jobs:,}; start a relay, or run: '
        f"relay cutover recover {name}"
    )
