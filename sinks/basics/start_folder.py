"""The folder in which a relay has started. Its relative paths keep their meaning although a job calls `os.chdir`."""

from __future__ import annotations

import os
from typing import Final


class StartFolder:
    """The start folder of this process. Until `keep` is called, the current folder stands for it."""

    kept = ""

    def keep(self) -> None:
        self.kept = os.getcwd()

    def path(self) -> str:
        return self.kept or os.getcwd()

    def locate(self, path: str | os.PathLike[str]) -> str:
        """Return the path under which to open a file that the user has named."""
        return os.path.join(self.kept, path)


START_FOLDER: Final = StartFolder()
