"""Sets Django up before a local sink imports an application, as `manage.py` does before a command."""

import logging
import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from importlib import import_module, invalidate_caches
from importlib.util import find_spec
from typing import Final

from sinks.basics.start_folder import START_FOLDER
from sinks.local.handlers import NotImportable
from sinks.local.tracebacks import describe_error

SETTINGS: Final = "DJANGO_SETTINGS_MODULE"
PATH: Final = "OUTBOX_RELAY_DJANGO_PATH"
"""The variable in which `manage.py relay` passes its `sys.path` on to child processes."""

_failure: BaseException | None = None
"""The error from loading the apps. Django allows one attempt per process, and a second would hide the cause."""


@contextmanager
def django_set_up() -> Iterator[None]:
    """Set Django up if the environment names a settings module. Import the application inside this block.

    Raises:
        NotImportable: the project's apps failed to load, or the block needs settings that failed to load.
    """
    if not os.environ.get(SETTINGS) or not find_spec("django") or _is_ready():
        yield
        return
    folders = [*filter(None, os.environ.get(PATH, "").split(os.pathsep)), START_FOLDER.path()]
    sys.path[:0] = [folder for folder in dict.fromkeys(folders) if folder not in sys.path]
    invalidate_caches()
    try:
        _ = import_module("django.conf").settings.INSTALLED_APPS
    except (Exception, SystemExit) as error:  # noqa: BLE001 - the settings are the application's code
        problem = error
    else:
        _load_apps()
        yield
        return
    # The application may prepare its settings and set Django up by itself, or may not use Django at all.
    try:
        yield
    except NotImportable as error:
        raise NotImportable(f"{_describe(problem)}; then {error}") from problem
    if "django.db" in sys.modules and not _is_ready():
        raise NotImportable(_describe(problem)) from problem


def _is_ready() -> bool:
    return bool(import_module("django.apps").apps.ready)


def _load_apps() -> None:
    global _failure  # noqa: PLW0603
    if _failure is None:
        try:
            import_module("django").setup()
        except (Exception, SystemExit) as error:  # noqa: BLE001 - the apps are the application's code
            _failure = error
    # By default, Django's `LOGGING` disables all existing loggers, so enable the relay's loggers again. Under
    # `manage.py`, they are created after the set-up and are not affected.
    for name in list(logging.root.manager.loggerDict):
        if name.partition(".")[0] in ("relay", "sinks"):
            logging.getLogger(name).disabled = False
    if _failure is not None:
        raise NotImportable(_describe(_failure)) from _failure


def _describe(error: BaseException) -> str:
    # Import and syntax errors mention only code. Other errors may quote a secret that the settings were reading.
    is_safe = isinstance(error, ImportError | SyntaxError)
    text = f"{type(error).__name__}: {error}" if is_safe else describe_error(error)
    return f"{SETTINGS} {os.environ[SETTINGS]}: {text}"
