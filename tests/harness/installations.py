"""Virtual environments outside the checkout, and the wheel and the git repository that are installed into them."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import sysconfig
import tomllib
from collections.abc import Sequence
from pathlib import Path

from uv import find_uv_bin

from tests.servers.packages import DOWNLOAD_TIMEOUT, run_quietly

ROOT = Path(__file__).parents[2]
PYPROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())
EXTRAS: dict[str, list[str]] = PYPROJECT["project"]["optional-dependencies"]
UV = find_uv_bin()


def build_wheel(folder: Path) -> Path:
    """The wheel of the working tree, built into a folder."""
    build = [sys.executable, "-m", "hatchling", "build", "-t", "wheel", "-d", str(folder)]
    subprocess.run(build, cwd=ROOT, check=True, capture_output=True)
    [wheel] = folder.glob("*.whl")
    return wheel


def copy_checkout(folder: Path) -> Path:
    """A new folder with what the package is built from, uncommitted changes included."""
    folder.mkdir()
    for name in [
        "pyproject.toml",
        "Makefile",
        ".python-version",
        "constraints",
        "release/install_pip.py",
        "tests/servers/conda_install.py",
        *PYPROJECT["tool"]["hatch"]["build"]["targets"]["sdist"]["only-include"],
    ]:
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        if (ROOT / name).is_dir():
            shutil.copytree(ROOT / name, folder / name, ignore=shutil.ignore_patterns("__pycache__"))
        else:
            shutil.copy(ROOT / name, folder / name)
    return folder


def make_repository(folder: Path) -> str:
    """The URL of a new git repository whose one commit is the working tree."""
    copy_checkout(folder)
    commit_all(folder)
    return git_url(folder)


def commit_all(folder: Path) -> None:
    """Commit all that a folder has. It becomes a repository if it is none."""
    author = ["-c", "user.name=test", "-c", "user.email=test@localhost"]
    for command in (["init"], ["add", "."], [*author, "commit", "-m", "The working tree"]):
        run_quietly("git", "-C", folder, *command, GIT_CONFIG_GLOBAL=os.devnull)


def git_url(folder: Path) -> str:
    return folder.as_uri().replace("file://", "file://localhost", 1)


class Installation:
    """A new virtual environment in `folder`. It is empty; with `pip`, it has what `python -m venv` brings."""

    def __init__(self, folder: Path, python: str | Path = sys.executable, *, pip: bool = False) -> None:
        self.bin = folder / "bin"
        if pip:
            run_quietly(python, "-m", "venv", folder)
        else:
            run_quietly(UV, "venv", "--no-project", "--python", python, folder)

    def install(self, *arguments: str | Path) -> None:
        """Install with uv, which is quick."""
        run_quietly(UV, "pip", "install", "--python", self.bin / "python", *arguments)

    def environment(self, **env: str) -> dict[str, str]:
        """Variables for its programs: none of ours configures a relay or Python there."""
        own = {name: value for name, value in os.environ.items() if not name.startswith(("RELAY_", "PYTHON"))}
        return {**own, **env}

    def python(self, *argv: str, cwd: Path | None = None) -> subprocess.CompletedProcess[str]:
        return self.run("python", argv, cwd=cwd, check=True)

    def run(
        self, program: str, argv: Sequence[str], *, cwd: Path | None = None, check: bool = False, **env: str
    ) -> subprocess.CompletedProcess[str]:
        """Run one of its programs to the end; by default in the environment's own folder."""
        done = subprocess.run(
            [self.bin / program, *argv],
            cwd=cwd or self.bin.parent,
            env=self.environment(**env),
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            check=False,
        )
        assert not (check and done.returncode), f"{program} {argv}:\n{done.stdout[-6000:]}{done.stderr[-3000:]}"
        return done

    def shell(self, command: str, *, cwd: Path, **env: str) -> None:
        """Run a line as a person would paste it, with this environment active and uv at hand. It must succeed."""
        path = os.pathsep.join([str(self.bin), str(Path(UV).parent), os.environ["PATH"]])
        done = subprocess.run(
            ["sh", "-c", command],
            cwd=cwd,
            env=self.environment(PATH=path, VIRTUAL_ENV=str(self.bin.parent), **env),
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=DOWNLOAD_TIMEOUT,
            check=False,
        )
        assert done.returncode == 0, f"{command}:\n{done.stderr[-3000:]}"

    def lend_libraries(self) -> None:
        """Let it import what is installed here, but not what is installed editable, which is this project."""
        site = Path(self.python("-c", "import sysconfig; print(sysconfig.get_path('purelib'))").stdout.strip())
        (site / "lent.pth").write_text(sysconfig.get_path("purelib") + "\n")
