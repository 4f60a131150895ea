"""The work that follows a change of share, whether a command, the dashboard or a ramp has made it.

The new share is already committed, and takes effect without this work. So a failure here is only a warning.
"""

from relay.adopt.cutover import head_start
from relay.adopt.cutover.status import log_counts
from relay.config.adoptions import AdoptionSettings
from relay.database.connection import Database
from relay.database.locks import NoticeCallback
from relay.errors import RelayError


def after_share_change(
    database: Database,
    adoption: AdoptionSettings,
    log_id: int,
    on_notice: NoticeCallback,
    *,
    with_head_start: bool,
) -> None:
    """Give the relays a head start if asked, and add the job counts to the log row with the id `line`."""
    if with_head_start:
        give_head_start(database, adoption, on_notice)
    log_counts(database, adoption, log_id, on_notice)


def give_head_start(database: Database, adoption: AdoptionSettings, on_notice: NoticeCallback) -> None:
    """Create the trigger for a head start if it is missing. A cut-over works without it, but fewer jobs move."""
    try:
        head_start.turn_on(database, adoption, on_notice)
    except RelayError as error:
        on_notice(f"warning: {head_start.LOW_SHARE_WARNING}: {error}")
