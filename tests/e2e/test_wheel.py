"""The wheel as `pip install` leaves it: for who only writes, and beside an application with folders of our names."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import sysconfig
import tomllib
from collections.abc import Sequence
from pathlib import Path

import pytest

from relay.__main__ import LIBRARIES

ROOT = Path(__file__).parents[2]
PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]

INSTALLED = "from importlib.metadata import distributions; print(*sorted(d.name for d in distributions()))"

DRIVER = """
class cursor:
    def __enter__(self): return self
    def __exit__(self, *error): pass
    def execute(self, sql, params): print(sql.partition("(kind")[0].splitlines()[-1], params["kind"], params["payload"])
class connection:
    autocommit = False
    def cursor(self, cursor_factory): return cursor_factory()
"""
WRITE = """
from psycopg2.extensions import connection
from relay import publish, enqueue, publish_many, enqueue_many
print(len(str(publish(connection(), "order.created", {"id": 42}, key="42"))))
"""
HANDLER = """
from sinks.local import Retry
def send(message): open("done", "w").close()
"""
MEMORY = """
database.url = "postgresql://localhost/app"
[sinks.mine]
type = "memory"
[sinks.jobs]
type = "local"
executor = "process"
handlers = { "Send*" = "shop.jobs:send" }
[[routes]]
kind = "Send*"
sink = "jobs"
"""


class Installation:
    """A virtual environment that holds the wheel and what Python brings itself."""

    def __init__(self, folder: Path) -> None:
        subprocess.run([sys.executable, "-m", "venv", folder / "venv"], check=True)
        self.bin = folder / "venv" / "bin"
        self.before = self.python("-c", INSTALLED).stdout.split()
        build = [sys.executable, "-m", "hatchling", "build", "-t", "wheel", "-d", str(folder)]
        subprocess.run(build, cwd=ROOT, check=True, capture_output=True)
        [wheel] = folder.glob("*.whl")
        self.python("-m", "pip", "install", "--quiet", "--no-index", str(wheel))

    def python(self, *argv: str, cwd: Path | None = None) -> subprocess.CompletedProcess[str]:
        return self.run("python", argv, cwd=cwd, check=True)

    def run(
        self, program: str, argv: Sequence[str], *, cwd: Path | None = None, check: bool = False, **env: str
    ) -> subprocess.CompletedProcess[str]:
        own = {name: value for name, value in os.environ.items() if not name.startswith(("RELAY_", "PYTHON"))}
        return subprocess.run(
            [self.bin / program, *argv], cwd=cwd, env={**own, **env}, check=check, capture_output=True, text=True
        )

    def lend_libraries(self) -> None:
        """Let it import what is installed here, but not what is installed editable, which is this project."""
        site = Path(self.python("-c", "import sysconfig; print(sysconfig.get_path('purelib'))").stdout.strip())
        (site / "lent.pth").write_text(sysconfig.get_path("purelib") + "\n")


@pytest.fixture(scope="module")
def installation(tmp_path_factory: pytest.TempPathFactory) -> Installation:
    return Installation(tmp_path_factory.mktemp("wheel"))


@pytest.fixture(scope="module")
def whole(tmp_path_factory: pytest.TempPathFactory) -> Installation:
    """One with the libraries that the relay needs."""
    made = Installation(tmp_path_factory.mktemp("whole"))
    made.lend_libraries()
    return made


def test_without_extras_it_brings_no_other_package_and_can_write(installation: Installation, tmp_path: Path) -> None:
    assert sorted([*installation.before, "outbox-relay"]) == installation.python("-c", INSTALLED).stdout.split()
    (tmp_path / "psycopg2").mkdir()
    (tmp_path / "psycopg2" / "__init__.py").touch()
    (tmp_path / "psycopg2" / "extensions.py").write_text(DRIVER)
    (tmp_path / "app.py").write_text(WRITE)
    # The application's own `sinks` is none of the write side's business.
    (tmp_path / "sinks.py").write_text("raise SystemExit('imported')")
    said = installation.python(str(tmp_path / "app.py"), cwd=tmp_path).stdout
    assert said == "insert into relay.outbox  ['order.created'] ['{\"id\":42}']\n36\n"


def test_without_extras_an_application_can_import_its_handlers(installation: Installation) -> None:
    """And all else that is meant for applications: what they share with the relay needs none of its libraries."""
    installation.python("-c", "from sinks.local import Hold, Message, Reject, Retry; from relay import *")


@pytest.mark.parametrize("program", [["relay"], ["python", "-m", "relay"]])
def test_without_the_extra_the_command_says_what_to_install(installation: Installation, program: list[str]) -> None:
    done = installation.run(program[0], [*program[1:], "status"])
    expected = f"Error: not installed: {', '.join(LIBRARIES)}; run: pip install 'outbox-relay[relay]'\n"
    assert (done.returncode, done.stdout, done.stderr) == (1, "", expected)


@pytest.mark.parametrize(("what", "name"), [("alerts", "alerts.yml"), ("grafana", "grafana.json")])
def test_it_brings_the_files_for_monitoring(whole: Installation, tmp_path: Path, what: str, name: str) -> None:
    printed = whole.run("relay", ["monitoring", what], cwd=tmp_path, check=True).stdout
    assert printed == (ROOT / "relay" / "telemetry" / "monitoring" / name).read_text()


def test_every_extra_of_a_broker_brings_the_relay() -> None:
    extras = PROJECT["optional-dependencies"]
    assert PROJECT["dependencies"] == []
    names = [line.partition(">")[0].partition("[")[0].replace("-", "_") for line in extras["relay"]]
    assert tuple(names) == LIBRARIES
    assert all("outbox-relay[" in line for name, (line, *_) in extras.items() if name != "relay")


@pytest.fixture
def application(tmp_path: Path) -> Path:
    """A folder with packages of our names, which nobody may import, and with a handler for jobs."""
    for name in ("relay", "sinks"):
        (tmp_path / name).mkdir()
        (tmp_path / name / "__init__.py").write_text(f"raise SystemExit('{name} of the application')")
    (tmp_path / "click.py").write_text("raise SystemExit('click of the application')")
    (tmp_path / "shop").mkdir()
    (tmp_path / "shop" / "jobs.py").write_text(HANDLER)
    (tmp_path / "relay.toml").write_text(MEMORY)
    return tmp_path


def forget(application: Path, *names: str) -> None:
    """Remove modules, before which nothing of ours can come: what PYTHONPATH names is first for every program."""
    for name in names:
        shutil.rmtree(application / name, ignore_errors=True)
        (application / f"{name}.py").unlink(missing_ok=True)


def check(done: subprocess.CompletedProcess[str]) -> None:
    assert (done.returncode, done.stdout, done.stderr) == (0, "ok\n", "")


def test_the_command_finds_ours_beside_an_application_with_the_same_names(
    whole: Installation, application: Path
) -> None:
    """The same could happen with any module of the application that is called as one that the relay imports."""
    check(whole.run("relay", ["config", "check"], cwd=application))
    forget(application, "relay")
    check(whole.run("python", ["-m", "relay", "config", "check"], cwd=application))
    forget(application, "click")
    check(whole.run("relay", ["config", "check"], cwd=application, PYTHONPATH=str(application)))
    check(whole.run("python", ["-m", "relay", "config", "check"], cwd=application, PYTHONPATH=str(application)))


def test_the_child_that_runs_handlers_finds_ours(
    whole: Installation, application: Path, relay_database_url: str
) -> None:
    forget(application, "relay", "click")
    for command in (["apply", "--yes"], ["enqueue", "SendReceipt"], ["run", "--drain"]):
        done = whole.run(
            "relay", command, cwd=application, RELAY_DATABASE_URL=relay_database_url, PYTHONPATH=str(application)
        )
        assert done.returncode == 0, done.stderr
    assert (application / "done").exists()
