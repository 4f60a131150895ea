"""The entry point of `relay` and `python -m relay`.

It makes sure that `relay` and `sinks` are imported from this package, even if an application on the path has folders
with the same names.
"""

import atexit
import gc
import os
import sys
import threading
from importlib.util import find_spec
from pathlib import Path
from typing import Final

LIBRARIES: Final = (
    "click",
    "cronsim",
    "prometheus_client",
    "psycopg",
    "pydantic",
    "rich",
    "structlog",
    "tenacity",
    "tomlkit",
    "tzdata",
)
"""The packages that the extra `relay` installs."""
COMMAND_EXTRAS: Final = ("dashboard", "demo")
"""Commands that need the package extra of the same name, which includes the extra `relay`."""
THREAD_EXIT_TIMEOUT_S: Final = 3.0
"""Seconds to wait at exit for threads that libraries or handlers left running."""
STUCK_JOB_EXIT_TIMEOUT_S: Final = 0.2
"""The shorter wait that applies if a job is still running. Its message has been released, so another relay is about to
run the same job."""


def main() -> None:
    """Run the command line and exit. If a required package is missing, print the command that installs it."""
    missing = [name for name in LIBRARIES if find_spec(name) is None]
    if missing:
        from relay.basics.installation import OWN_ENVIRONMENT, install_command

        command = next((word for word in sys.argv[1:] if not word.startswith("-")), None)
        extra = command if command in COMMAND_EXTRAS else "relay"
        sys.exit(f"{OWN_ENVIRONMENT}\nError: not installed: {', '.join(missing)}; run: {install_command(extra)}")
    # Imports create many objects but no garbage. Garbage collections, including the one at exit, would only slow a
    # short command down.
    gc.set_threshold(100_000)
    atexit.register(gc.freeze)
    _import_own_sinks()
    from relay.cli import main as run

    try:
        run()
    except SystemExit as exit_request:
        if threading.active_count() > 1:
            _limit_wait_for_threads(exit_request.code if isinstance(exit_request.code, int) else 1)
        raise


def _limit_wait_for_threads(code: int) -> None:
    """Force an exit with `code` after `THREAD_EXIT_TIMEOUT_S`, or sooner if a job is stuck.

    Python would otherwise wait forever for a thread that hangs, such as one that fetches AWS credentials.
    """
    from sinks.runtime.hosting.watcher import WATCHER

    timer = threading.Timer(STUCK_JOB_EXIT_TIMEOUT_S if WATCHER.runs else THREAD_EXIT_TIMEOUT_S, os._exit, [code])
    timer.daemon = True
    timer.start()
    atexit.register(timer.cancel)  # This runs after the wait for threads, and before other exit handlers.


def _import_own_sinks() -> None:
    """Import the `sinks` package that lies beside `relay`, even if another one comes first on `sys.path`."""
    sys.path.insert(0, str(Path(__file__).resolve().parents[1]))
    try:
        import sinks  # noqa: F401
    finally:
        del sys.path[0]


if __name__ == "__main__":
    # Like the `relay` script, do not let files in the current directory shadow installed modules.
    if not sys.flags.safe_path and sys.path[:1] == [os.getcwd()]:
        del sys.path[0]
    main()
