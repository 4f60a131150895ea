"""A Docker engine: this machine's, else one from Debian that root may start; and the relay's image, built with it."""

from __future__ import annotations

import os
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field, replace
from pathlib import Path

import pytest

from tests.servers.base import ServerUnavailable, cache_dir, locked, run_server
from tests.servers.debian import debian_mirror
from tests.servers.packages import apt_install, conda_program, run_quietly

ROOT = Path(__file__).parents[2]
SUITE = "trixie"
PYTHON = "3.15"
SLIM = f"python:{PYTHON}-slim-{SUITE}"
IMPORTED = "relay-test-base"
IMAGE = "relay-test-image"
BUILD_S = 900.0


@dataclass(frozen=True)
class Engine:
    """An engine that answers."""

    command: tuple[str, ...]
    environment: dict[str, str] = field(default_factory=dict)
    beside: tuple[str, ...] = ()
    """The beginning of a command that runs in the engine's network."""

    def run(self, *arguments: str, timeout: float = 60.0) -> subprocess.CompletedProcess[str]:
        """A `docker` command, to its end."""
        return subprocess.run(
            [*self.command, *arguments],
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            env={**os.environ, **self.environment},
            timeout=timeout,
            check=False,
        )

    def __call__(self, *arguments: str, timeout: float = 60.0) -> str:
        """What it printed; it must succeed."""
        done = self.run(*arguments, timeout=timeout)
        assert done.returncode == 0, f"docker {' '.join(arguments)} ended with {done.returncode}:\n{done.stderr}"
        return done.stdout.strip()

    def answers(self) -> bool:
        return bool(shutil.which(self.command[0])) and self.run("info", "-f", "{{.ServerVersion}}").returncode == 0


@contextmanager
def new_engine(*, publishes_ports: bool = False) -> Iterator[Engine]:
    """An engine of one's own, without networks but the host's: it changes nothing on this machine.

    Args:
        publishes_ports: give it the bridge that this needs, in a network namespace of its own.

    Raises:
        ServerUnavailable: not root on Debian, or the kernel or a container around us does not let it run.
    """
    apt_install("docker.io", "debootstrap", "iproute2")
    with tempfile.TemporaryDirectory(prefix="relay-test-docker-", ignore_cleanup_errors=True) as folder:
        address = f"unix://{folder}/socket"
        engine = Engine(("docker", "-H", address), {"DOCKER_BUILDKIT": "0"})
        places = ["--data-root", f"{folder}/data", "--exec-root", f"{folder}/exec", "--pidfile", f"{folder}/pid"]
        argv = ["dockerd", "-H", address, *places, "--iptables=false"]
        isolated = ["unshare", "--net", "sh", "-c", 'ip link set lo up && exec "$@"', "sh"]
        argv = [*isolated, *argv] if publishes_ports else [*argv, "--bridge", "none"]
        with ExitStack() as running:
            running.callback(_unmount, Path(folder) / "exec" / "netns" / "default")
            try:
                server = running.enter_context(run_server(argv, ready=engine.answers, name="dockerd", timeout=60))
            except RuntimeError as error:
                raise ServerUnavailable("a Docker engine", "Docker", str(error)) from error
            yield replace(engine, beside=("nsenter", f"--net=/proc/{server.pid}/ns/net"))


def _unmount(place: Path) -> None:
    """The engine leaves its network namespace behind."""
    subprocess.run(["umount", "--quiet", place], check=False)


@pytest.fixture(scope="session")
def docker() -> Iterator[Engine]:
    """This machine's engine, or else one of the tests' own."""
    engine = Engine(("docker",))
    if engine.answers():
        yield engine
        return
    with new_engine() as engine:
        yield engine


@pytest.fixture(scope="session")
def relay_base(docker: Engine) -> str:
    """The base of the image: Docker's slim Python, else a Debian from debootstrap with conda-forge's."""
    if docker.run("image", "inspect", IMPORTED).returncode == 0:  # A new import would void the engine's cache.
        return IMPORTED
    if docker.run("pull", "--quiet", SLIM, timeout=300).returncode == 0:
        return SLIM
    with docker_archive().open("rb") as archive:
        # The Python of conda-forge looks for certificates in the folder where it was installed.
        certificates = "ENV PIP_CERT=/etc/ssl/machine.crt SSL_CERT_FILE=/etc/ssl/certs/ca-certificates.crt"
        subprocess.run([*docker.command, "import", "--change", certificates, "-", IMPORTED], stdin=archive, check=True)
    return IMPORTED


@pytest.fixture(scope="session")
def build_context(tmp_path_factory: pytest.TempPathFactory) -> str:
    """A copy of the project. Docker fails if a file vanishes while it looks, even an ignored one: coverage's do."""
    copy = tmp_path_factory.mktemp("context")
    shutil.copytree(ROOT, copy, ignore=shutil.ignore_patterns(".*", "__pycache__"), dirs_exist_ok=True)
    shutil.copy(ROOT / ".dockerignore", copy)
    return str(copy)


@pytest.fixture(scope="session")
def relay_image(docker: Engine, relay_base: str, build_context: str) -> str:
    """The image of the Dockerfile."""
    options = ["--network", "host", "--build-arg", f"BASE={relay_base}", "--tag", IMAGE]
    docker("build", *options, build_context, timeout=BUILD_S)
    return IMAGE


def derived_image(docker: Engine, name: str, dockerfile: str, files: dict[str, str] | None = None) -> str:
    """Build an image from a Dockerfile's text, and return its name."""
    with tempfile.TemporaryDirectory() as folder:
        for file, text in {"Dockerfile": dockerfile, **(files or {})}.items():
            (Path(folder) / file).write_text(text)
        docker("build", "--network", "host", "--tag", name, folder, timeout=BUILD_S)
    return name


def docker_archive() -> Path:
    """A minimal Debian with Python as a tar archive, which trusts the certificates that this machine trusts."""
    archive = cache_dir() / "debian" / f"{SUITE}-python{PYTHON}.tar"
    with locked("debootstrap"):
        if archive.exists():
            return archive
        archive.parent.mkdir(exist_ok=True)
        with tempfile.TemporaryDirectory(dir=archive.parent) as folder:
            root = Path(folder) / "root"
            options = ["--variant=minbase", "--include=ca-certificates"]
            run_quietly("debootstrap", *options, SUITE, root, debian_mirror())
            shutil.copy("/etc/ssl/certs/ca-certificates.crt", root / "etc" / "ssl" / "machine.crt")
            python = conda_program("python", "python", PYTHON, "pip")
            run_quietly("cp", "--archive", f"{python.parents[1]}/.", root / "usr" / "local")
            leavings = ["./var/cache/apt/archives/*.deb", "./var/lib/apt/lists/*"]
            excluded = [f"--exclude={pattern}" for pattern in leavings]
            run_quietly("tar", *excluded, "-C", root, "-cf", f"{folder}/archive", ".")
            (Path(folder) / "archive").rename(archive)
    return archive
