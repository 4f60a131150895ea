"""Tracks the symbolic link, such as `current`, through which the relay was started. A deployment may point that link to
a new release.
"""

import os
from contextlib import suppress
from itertools import islice
from pathlib import Path

from sinks.basics.start_folder import START_FOLDER

MAX_LEVELS = 3
"""The number of parent directories that are searched for a link."""
MAX_ENTRIES = 200
"""The number of entries that are searched in each directory."""


class ReleaseLink:
    """Remembers the paths that lead to the working directory at the start.

    A process knows only its resolved directory. A shell passes the original path as `PWD`, but a supervisor may not.
    Without `PWD`, this class looks for links in the parent directories. Such a link is only a guess, and may belong to
    another user, so it is used for warnings and never followed.
    """

    def __init__(self) -> None:
        self._link_path: str | None = None
        self._paths: list[Path] = []
        with suppress(OSError):
            working_dir = Path.cwd()
            shell_path = os.environ.get("PWD", "")
            is_other_path = os.path.isabs(shell_path) and Path(shell_path) != working_dir
            if is_other_path and Path(os.path.realpath(shell_path)) == working_dir:
                self._link_path = shell_path
                self._paths = [Path(shell_path)]
                return
            for parent in working_dir.parents[:MAX_LEVELS]:
                for link in filter(Path.is_symlink, islice(parent.iterdir(), MAX_ENTRIES)):
                    target = os.path.realpath(link)
                    if working_dir.is_relative_to(target):
                        self._paths.append(link / working_dir.relative_to(target))

    def follow(self) -> None:
        """Read the configuration file from the link's present target from now on, if the link is known for certain."""
        if self._link_path:
            START_FOLDER.config_folder = os.path.realpath(self._link_path)

    def newer_file(self, file: str) -> str | None:
        """Return the path of `file` through a link if that path now leads to a different file than the relay reads."""
        current_path = os.path.realpath(START_FOLDER.locate_config(file))
        paths = (str(folder / file) for folder in self._paths)
        return next((path for path in paths if os.path.exists(path) and os.path.realpath(path) != current_path), None)
