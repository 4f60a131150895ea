"""Finds stranded jobs: reserved jobs that neither move nor return. In their table they look done, or are absent.

A role may reserve jobs in the name of any table that it can change. So relays take only the jobs of the adoption's own
table, and of those that had its name before, which the cut-over's log records. An operator names any other table.
"""

from __future__ import annotations

import shlex
import time
from typing import Final, NamedTuple

from relay.basics.statements import statement
from relay.config.adoptions import AdoptionSettings
from relay.database.connection import Database
from relay.database.decoding import time_of

GRACE_S: Final = 10.0
"""Seconds beyond the head start after which a reserved job is stranded, although a relay is ready."""
UNKNOWN_HEAD_START_S: Final = 60.0
"""The head start that is assumed for an adoption which this configuration lacks."""
MAX_WAIT_S: Final = 5.0
"""Seconds for which `count_left` waits for a relay."""


class Fault(NamedTuple):
    """Something that keeps a cut-over from working as it is set, and needs an operator. The fields are JSON keys."""

    code: str
    """The doctor's code."""
    cause: str
    command: str
    """The command that mends it, after whatever `cause` asks for."""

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
            advice = f"relays do not know that this was {schema}.{table}; if it was, run"
            command += f" --from {shlex.quote(source)}"
        elif is_refused:
            advice = "they can neither move nor return; to see why, run"
        else:
            advice = "no relay has taken them; start one, or return them to the table"
        cause = f"jobs of {origin} that have not run, and are stranded in relay.reserved_jobs: {jobs:,}; {advice}"
        faults.append(Fault("reserved_jobs_stranded", cause, command))
    return faults


def count_left(database: Database, name: str) -> int:
    """Return how many of the jobs that are reserved now are still there after a relay has had time to take them.

    Later jobs do not count, as some are always reserved while the application writes jobs.
    """
    deadline, cutoff = time.monotonic() + MAX_WAIT_S, None
    while True:
        params = {"adoption": name, "at": None if cutoff is None else time_of(cutoff)}
        ((jobs, cutoff, has_ready_relay),) = database.query(statement("adopt/cutover/stranded/older"), params)
        if not jobs or not has_ready_relay or time.monotonic() > deadline:
            return int(jobs)
        time.sleep(0.1)


def left_text(name: str, jobs: int) -> str:
    """Return the error for the result `jobs` of `count_left`."""
    return (
        f'jobs of "{name}" that have not run, and are left in relay.reserved_jobs: {jobs:,}; start a relay, or run: '
        f"relay cutover recover {name}"
    )
