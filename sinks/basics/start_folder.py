"""Remembers the relay's initial working directory, so that relative paths still work after a job calls `os.chdir`."""

import importlib
import os
import sys
from typing import Final


class StartFolder:
    """The initial working directory of this process. Until `keep` is called, the current directory is used."""

    kept = ""
    config_folder = ""
    """The folder in which to find the configuration file instead, after a deployment has swapped a symbolic link."""

    def keep(self) -> None:
        self.kept = os.getcwd()

    def path(self) -> str:
        return self.kept or os.getcwd()

    def add_to_import_path(self) -> None:
        """Make the modules in this folder importable. Call it before importing a module that a setting names."""
        if self.path() not in sys.path:
            sys.path.insert(0, self.path())
        # A module may have appeared since a first try failed.
        importlib.invalidate_caches()

    def locate(self, path: str | os.PathLike[str]) -> str:
        """Return the path under which to open a file that the user has named."""
        return os.path.join(self.kept, path)

    def locate_config(self, path: str | os.PathLike[str]) -> str:
        """Return the path under which to open the configuration file."""
        return os.path.join(self.config_folder or self.kept, path)


START_FOLDER: Final = StartFolder()
