"""The symbolic link, such as `current`, that led to the working directory, and that a deployment may swap."""

from __future__ import annotations

import os
from contextlib import suppress
from itertools import islice
from pathlib import Path

from sinks.basics.start_folder import START_FOLDER

MAX_LEVELS, MAX_ENTRIES = 3, 200
"""The bounds of the search for a link: the number of parent directories, and of entries in each."""


class ReleaseLink:
    """Remembers the paths that lead to the working directory at the start.

    A process knows only its resolved directory. A shell passes the original path as `PWD`, but a supervisor may not.
    Links in the parent directories are then only a guess, and may be another user's, so they are never followed.
    """

    def __init__(self) -> None:
        self._named: str | None = None
        self._paths: list[Path] = []
        with suppress(OSError):
            here, named = Path.cwd(), os.environ.get("PWD", "")
            if os.path.isabs(named) and Path(named) != here == Path(os.path.realpath(named)):
                self._named, self._paths = named, [Path(named)]
                return
            for parent in here.parents[:MAX_LEVELS]:
                for link in filter(Path.is_symlink, islice(parent.iterdir(), MAX_ENTRIES)):
                    if here.is_relative_to(target := os.path.realpath(link)):
                        self._paths.append(link / here.relative_to(target))

    def follow(self) -> None:
        """Read the configuration file from the link's present target from now on, if the link is known for certain."""
        if self._named:
            START_FOLDER.config_folder = os.path.realpath(self._named)

    def newer_file(self, file: str) -> str | None:
        """Return the path of `file` through a link, if that is no longer the file that the relay reads."""
        read = os.path.realpath(START_FOLDER.locate_config(file))
        paths = (str(folder / file) for folder in self._paths)
        return next((path for path in paths if os.path.exists(path) and os.path.realpath(path) != read), None)
