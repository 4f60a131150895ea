"""The grants for backup roles during a setup. They expose payloads, so each role needs a consent of its own."""

import shlex
from collections.abc import Collection, Sequence

import click

from relay.admin.backup_roles import DISMISSAL, BackupRole, grant, lacking_grants
from relay.adopt.bridge.poller_sql import without_outer_quotes
from relay.commands.init import container
from relay.config.settings import BaseSettings
from relay.database.connection import Database
from relay.database.locks import NoticeCallback
from relay.errors import RelayError
from relay.runtime.terminal import one_line


def accept_name(role: BackupRole) -> str:
    """Return the name with which `--accept` consents to the role's grants."""
    return f"backup:{role.name}"


def accepted_by_variable() -> list[str]:
    """Return the names in the variable that stands for `--accept` in commands without that option."""
    return without_outer_quotes(container.variable("ACCEPT")).replace(",", " ").split()


def section_title(role: BackupRole) -> str:
    return f'Only if you agree separately, so that the role "{role.name}" can still run pg_dump'


def ask_for_consent(roles: Sequence[BackupRole], accepted: Collection[str]) -> set[str]:
    """Ask about each role that `accepted` does not name, and return all accepted names."""
    open_roles = [role for role in roles if role.may_grant and accept_name(role) not in accepted]
    return {*accepted, *map(accept_name, filter(_is_confirmed, open_roles))}


def _is_confirmed(role: BackupRole) -> bool:
    question = f'Run the grants for "{one_line(role.name)}"? That role can then read the payloads of all messages.'
    return click.confirm(question, err=True)


def set_up_backups(
    database: Database, settings: BaseSettings, accepted: Collection[str], on_notice: NoticeCallback
) -> list[str]:
    """Run the accepted grants. Warn of the others, and return them."""
    remaining_grants = []
    for role in lacking_grants(database, settings.database.backup_roles):
        is_accepted = role.may_grant and accept_name(role) in accepted
        if not (is_accepted and _try_grants(database, role, on_notice)):
            on_notice(_warning(role, is_guess=settings.database.backup_roles is None))
            remaining_grants += role.grants
    return remaining_grants


def _try_grants(database: Database, role: BackupRole, on_notice: NoticeCallback) -> bool:
    try:
        grant(database, role)
    except RelayError as error:
        on_notice(f"Warning: {error}")
        return False
    for sql in role.grants:
        on_notice(f"done: {sql}")
    return True


def _warning(role: BackupRole, *, is_guess: bool) -> str:
    fails = "will fail on the relay's future tables" if role.can_dump else "fails"
    script = "\n".join(role.grants)
    lines = [
        f'Warning: as the role "{role.name}", pg_dump {fails} until the owner of the schema relay runs:\n\n{script}\n',
        "That role can then read the payloads of all messages.",
    ]
    if role.may_grant:
        name = shlex.quote(accept_name(role))
        lines.append(f"To agree, pass --accept {name} to relay init --table, or set {container.PREFIX}ACCEPT={name}")
    if is_guess:
        lines.append(DISMISSAL)
    return "\n".join(lines)
