"""Runs the image's entrypoint without Docker."""

import os
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

ENTRYPOINT = Path(__file__).parents[2] / "docker/entrypoint"
"""The image has the scripts of this folder on its `PATH`."""
TINI = '#!/bin/sh\nshift 2\nexec "$@"\n'


def run_entrypoint(volume, command, variables):
    """Run a container's command in the folder `volume`."""
    with TemporaryDirectory() as programs:
        tini = Path(programs, "tini")
        tini.write_text(TINI)
        tini.chmod(0o755)
        inherited = {name: value for name, value in os.environ.items() if not name.startswith(("RELAY_", "PORT"))}
        path = os.pathsep.join([programs, str(ENTRYPOINT.parent), str(Path(sys.executable).parent), os.defpath])
        argv = [ENTRYPOINT, *command]
        return subprocess.run(
            argv, cwd=volume, env=inherited | variables | {"PATH": path}, input="", capture_output=True, text=True,
            check=False, timeout=200,
        )  # fmt: skip
