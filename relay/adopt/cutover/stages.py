"""The stage that an adoption is in, which depends on its configuration and on its cut-over's state in the database.

These functions also work before the schema exists. Do not call them inside a transaction.
"""

from contextlib import suppress

from relay.adopt.cutover.steps import CutoverState, read_state
from relay.config.adoptions import AdoptionSettings
from relay.database.connection import Database
from relay.errors import ActionRequired


def runs_as_bridge(database: Database, adoption: AdoptionSettings) -> bool:
    """Return whether the adoption is a bridge that has no cut-over ahead of it."""
    if not adoption.is_bridge:
        return False
    state = _state_of(database, adoption)
    if state is not None and state.finished_at is not None:
        return True
    takes_all_rows = state is None or state.share == 100
    return adoption.cutover is None and takes_all_rows


def has_active_cutover(database: Database, adoption: AdoptionSettings) -> bool:
    """Return whether the configured cut-over is running, or will start by itself when it gets a percentage."""
    if adoption.cutover is None:
        return False
    state = _state_of(database, adoption)
    return adoption.cutover.auto_start if state is None else state.finished_at is None


def keeps_head_start(database: Database, adoption: AdoptionSettings) -> bool:
    """Return whether the cut-over is finished, but native workers remain, so that relays still need a head start."""
    state = _state_of(database, adoption) if adoption.workers_remain else None
    return state is not None and state.finished_at is not None


def with_auto_start(adoption: AdoptionSettings) -> AdoptionSettings:
    """Return the settings under which to prepare the table for a cut-over that the caller is about to start."""
    if adoption.cutover is None:
        return adoption
    return adoption.model_copy(update={"cutover": adoption.cutover.model_copy(update={"auto_start": True})})


def _state_of(database: Database, adoption: AdoptionSettings) -> CutoverState | None:
    with suppress(ActionRequired):
        return read_state(database, adoption.name)
    return None
