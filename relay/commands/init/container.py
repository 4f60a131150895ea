"""The variables with which a container runs `relay init --table` before `relay run`."""

import hashlib
import os
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any, Final

from relay.commands import Globals
from relay.commands.output import print_notice
from relay.errors import DatabaseUnavailable, RelayError, UsageError

PREFIX: Final = "OUTBOX_RELAY_"
ANSWERS: Final = ("WHERE", "DONE", "SEND", "SET")
BROKERS: Final = ("SIDEKIQ", "KAFKA")
RECONNECT_INTERVAL_S: Final = 2.0
HINT: Final = (
    "In a container, use OUTBOX_RELAY_WHERE, OUTBOX_RELAY_DONE, OUTBOX_RELAY_SEND, OUTBOX_RELAY_SET and "
    "OUTBOX_RELAY_ACCEPT for these options. --yes is OUTBOX_RELAY_SETUP=true."
)


def variable(name: str) -> str:
    """Return the text for the option that a variable stands for; empty if the variable is unset or blank."""
    value = os.environ.get(PREFIX + name, "")
    if value.strip() in ("", '""', "''"):
        return ""
    # The file refers to a broker's variable, so that it holds no password.
    return f"${{{PREFIX}{name}}}" if name in BROKERS else value


def init_options() -> dict[str, Any]:
    """Return the variables as options of `relay init`. The example is masked, because the output becomes a log."""
    texts = {name.lower(): variable(name) for name in ("TABLE", "WHERE", "DONE", *BROKERS)}
    lists = {"send": (variable("SEND"),), "answers": (variable("SET"),), "accept": (variable("ACCEPT"),)}
    return {**texts, **lists, "no_payload": True}


def apply_variables(options: Globals, init: Callable[..., None], *, has_consent: bool) -> bool:
    """Write the variables to the configuration file, or refuse them. Return whether the setup may run.

    A file beside the configuration records what was applied, so that a restart needs neither the table nor consent.
    """
    answers = ", ".join(PREFIX + name for name in ANSWERS if variable(name))
    if not variable("TABLE"):
        if answers:
            print_notice(f"Error: not applied, because {PREFIX}TABLE is not set: {answers}")
        return has_consent
    file = _config_file(options)
    record = _record_of(file)
    applied = record.read_text().split() if record.exists() else []
    new_names = [name for name, digest in _digests(file).items() if digest not in applied]
    if not file.exists() or (has_consent and new_names):
        check_volume(options, has_consent=has_consent)
        with reporting_changes(options):
            _init(partial(init, options), has_consent=has_consent)
        record_variables(options)
        return True
    advice = f"Set {PREFIX}SETUP=true to apply them. To preview them, give the container the command: init --dry-run"
    if names := ", ".join(name for name in new_names if name.startswith(PREFIX)):
        if applied:
            raise UsageError(f"{file} was written without these values: {names}. {advice}")
        # Without a record, the file may already have these values. A read-only folder has no record, and neither has a
        # volume that was written before release 1.18.
        print_notice(f"Warning: the relay uses {file} as it is, without writing these into it: {names}. {advice}")
    elif new_names and answers:
        print_notice(f"Warning: {file} was edited, and takes precedence over {answers}. {advice}")
    return has_consent


@contextmanager
def reporting_changes(options: Globals) -> Iterator[None]:
    """Warn of each setting in the configuration file that the block replaces, because it may have been an edit."""
    from relay.adopt.bridge.config_file import describe_replaced, read_settings

    file = _config_file(options)
    settings_before = read_settings(file)
    try:
        yield
    finally:
        for change in describe_replaced(settings_before, read_settings(file)):
            print_notice(f"Warning: the variables have replaced a setting of {file}: {change}")


def record_variables(options: Globals) -> None:
    """Record that the configuration file has the variables' current values."""
    file = _config_file(options)
    with suppress(OSError):  # The folder may be read-only.
        _record_of(file).write_text("\n".join(_digests(file).values()))


def _config_file(options: Globals) -> Path:
    from relay.config.sources import config_file

    return config_file(options.config, os.environ).absolute()


def _record_of(file: Path) -> Path:
    return file.with_name(f".{file.name}.applied")


def _digests(file: Path) -> dict[str, str]:
    values = {PREFIX + name: os.fsencode(variable(name)) for name in ("TABLE", *ANSWERS, *BROKERS) if variable(name)}
    values["file"] = file.read_bytes() if file.exists() else b""
    return {name: hashlib.sha256(name.encode() + value).hexdigest() for name, value in values.items()}


def check_volume(options: Globals, *, has_consent: bool) -> None:
    """Refuse to write a configuration file that would end with this container.

    The draft depends on the rows that the table has now, so the next container must not draft it again.
    """
    file = _config_file(options)
    is_kept = file.exists() or any(map(os.path.ismount, file.resolve().parents[:-1]))
    if not is_kept and (has_consent or sys.stdin.isatty()):
        raise UsageError(f"{file} would be lost with this container. Keep it in a volume: -v bridge:{file.parent}")


def _init(init: Callable[..., None], *, has_consent: bool) -> None:
    while True:
        try:
            return init(**init_options(), yes=has_consent, installs=False)
        except DatabaseUnavailable as error:
            if not has_consent:
                raise
            print_notice(f"waiting for the database: {error}")
            time.sleep(RECONNECT_INTERVAL_S)
        except RelayError:
            print_notice(HINT)
            raise
