"""The third step of `relay init --table`: lists what a confirmed proposal adds to the database, and installs it."""

from collections.abc import Callable
from typing import NamedTuple

from relay.adopt.bridge.install import OwnerNeeded, Setup, Step, needs_migration, pending_steps
from relay.adopt.bridge.proposal import Proposal
from relay.adopt.cutover import faults
from relay.adopt.cutover.stages import with_auto_start
from relay.adopt.cutover.steps import read_state, start
from relay.config.adoptions import AdoptionSettings
from relay.config.interpolation import strings_of
from relay.config.load import load
from relay.config.masking import mask_value
from relay.config.settings import Settings
from relay.config.text import parse_toml
from relay.database.connection import Database
from relay.database.locks import NoticeCallback


class Installation(NamedTuple):
    """What a proposal would change."""

    settings: Settings
    adoption: AdoptionSettings
    changes_file: bool
    adds_password: bool
    """True if the file gets a password that it did not have."""
    needs_schema: bool
    steps: list[Step]

    @property
    def changes_database(self) -> bool:
        return self.needs_schema or any(step.is_automatic for step in self.steps)


def plan_installation(database: Database, proposal: Proposal, *, has_consent: bool) -> Installation:
    """Return what the proposal changes. With consent to an unchanged file, nothing is shown, so no steps are listed."""
    file = proposal.file
    text = proposal.text
    settings = file.load(text, load)
    adoption = with_auto_start(settings.adopt[proposal.name])
    changes_file = text != file.text
    return Installation(
        settings,
        adoption,
        changes_file,
        adds_password=bool(_secrets(text) - _secrets(file.text if file.exists else "")),
        needs_schema=needs_migration(database),
        steps=pending_steps(database, adoption) if changes_file or not has_consent else [],
    )


def install(
    database: Database, installation: Installation, new_database: Callable[[], Database], on_notice: NoticeCallback
) -> Setup:
    """Prepare the database, and return the setup, which knows the steps that are left. Raises `OwnerNeeded`."""
    adoption = installation.adoption
    setup = Setup(database, installation.settings, [adoption], on_notice, policy_adoptions=[adoption.name])
    setup.install_schema()
    setup.grant()
    if any(step.is_required for step in pending_steps(database, adoption)):
        raise OwnerNeeded(setup.remaining_steps())
    setup.add_sinks()
    setup.finish(new_database, is_patient=True)
    if adoption.cutover and not read_state(database, adoption.name):
        start(database, adoption, on_notice)
        faults.note_table(database, adoption)
    return setup


def _secrets(text: str) -> set[str]:
    """Return the values with a literal password in the database's and the sinks' sections of a file."""
    tree = parse_toml(text)
    sections = [tree.get("database"), *tree.get("sinks", {}).values()]
    return {value for value in strings_of(sections) if "${" not in value} - set(strings_of(mask_value([], sections)))
