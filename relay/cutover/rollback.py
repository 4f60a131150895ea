"""What waits in the relay goes back into the native table.

Nothing of the sink may be claimed meanwhile, or a job could run on both sides. `relay.admin.reshard` has the means: it
stops claims, waits for those that are under way, and lets the sink go on. Interrupted, the sink stays unclaimed until
the same is run again.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

import psycopg

from relay.admin import reshard
from relay.adopt.way_back import restore
from relay.config.adoptions import AdoptionSettings
from relay.cutover import steps
from relay.database.connection import Database
from relay.database.locks import Say
from relay.errors import ActionRequired
from relay.statements import statement

JOBS: Final = 1000
"""So many at once."""


@dataclass
class RolledBack:
    """What became of the messages that waited."""

    back: int = 0
    refused: Counter[str] = field(default_factory=Counter)
    """Jobs that their table does not take again, by the reason: their messages are sent."""


def roll_back(
    database: Database, adoption: AdoptionSettings, sink: str, *, say: Say, advance: Callable[[int], None]
) -> RolledBack:
    """Relays take no more jobs, and put back those that wait. One that may have been sent already stays a message.

    Args:
        say: told what it waits for.
        advance: told how many more are back.

    Raises:
        ActionRequired: there is no such cut-over, or a trigger of the native table is in the way.
    """
    there = reshard.look(database, sink)
    if there is None:
        raise ActionRequired(f'sink "{sink}" is not in the database; run: relay apply')
    shards, _ = there
    steps.set_share(database, adoption.name, 0, step="rollback", figures={})
    reshard.begin(database, sink, shards, say=say)
    reshard.wait(database, sink, say=say)
    done = RolledBack()
    # Who rewrites the table, or a message, moves it to a page that was looked at already.
    while _pass(database, adoption, sink, done, advance):
        pass
    while not reshard.finish(database, sink, shards):
        for _ in reshard.move(database, sink):
            pass
    return done


def _pass(
    database: Database, adoption: AdoptionSettings, sink: str, done: RolledBack, advance: Callable[[int], None]
) -> int:
    """Go through the table once; returns how many jobs are back."""
    before = done.back
    done.refused.clear()
    for first in range(0, reshard.pages(database), reshard.PAGES):
        asked = {
            "first": f"({first},0)",
            "past": f"({first + reshard.PAGES},0)",
            "sink": sink,
            "adoption": adoption.name,
        }
        with database.transaction() as conn:
            # In one transaction, so that the places stay where they are: nobody can rewrite the table.
            places = [place for (place,) in conn.execute(statement("cutover/returning"), asked)]
            for start in range(0, len(places), JOBS):
                back = _put_back(conn, adoption, places[start : start + JOBS], done.refused)
                done.back += back
                advance(back)
    return done.back - before


def _put_back(
    conn: psycopg.Connection[Any], adoption: AdoptionSettings, places: Sequence[str], refused: Counter[str]
) -> int:
    """Put back as many as the table takes, by halves where it refuses one."""
    try:
        with conn.transaction():
            return restore(conn, adoption.at, places)
    except psycopg.IntegrityError as error:
        if len(places) == 1:
            refused[error.diag.constraint_name or type(error).__name__] += 1
            return 0
    half = len(places) // 2
    return sum(_put_back(conn, adoption, part, refused) for part in (places[:half], places[half:]))
