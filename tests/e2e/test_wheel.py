"""The wheel as `pip install` leaves it: for who only writes, and beside an application with folders of our names."""

from __future__ import annotations

import shlex
import shutil
import subprocess
from pathlib import Path

import pytest

from relay.__main__ import LIBRARIES
from relay.basics.installation import OWN_ENVIRONMENT
from tests.harness.installations import PYPROJECT, ROOT, Installation, build_wheel

PROJECT = PYPROJECT["project"]

INSTALLED = "from importlib.metadata import distributions; print(*sorted(d.name for d in distributions()))"

DRIVER = """
class cursor:
    def __enter__(self): return self
    def __exit__(self, *error): pass
    def execute(self, sql, params): print(sql.partition("(kind")[0].splitlines()[-1], params["kind"], params["payload"])
    def fetchall(self): return [("00000000-0000-4000-8000-000000000000",)]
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


@pytest.fixture(scope="module")
def wheel(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return build_wheel(tmp_path_factory.mktemp("wheel"))


@pytest.fixture(scope="module")
def installation(tmp_path_factory: pytest.TempPathFactory, wheel: Path) -> Installation:
    """An environment with the wheel alone."""
    made = Installation(tmp_path_factory.mktemp("bare") / "venv")
    made.install("--no-index", wheel)
    return made


@pytest.fixture(scope="module")
def whole(tmp_path_factory: pytest.TempPathFactory, wheel: Path) -> Installation:
    """One with the libraries that the relay needs."""
    made = Installation(tmp_path_factory.mktemp("whole") / "venv")
    made.install("--no-index", wheel)
    made.lend_libraries()
    return made


def test_without_extras_it_brings_no_other_package_and_can_write(installation: Installation, tmp_path: Path) -> None:
    assert installation.python("-c", INSTALLED).stdout.split() == ["outbox-relay"]
    (tmp_path / "psycopg2").mkdir()
    (tmp_path / "psycopg2" / "__init__.py").touch()
    (tmp_path / "psycopg2" / "extensions.py").write_text(DRIVER)
    (tmp_path / "app.py").write_text(WRITE)
    # The application's own `sinks` is none of the write side's business.
    (tmp_path / "sinks.py").write_text("raise SystemExit('imported')")
    said = installation.python(str(tmp_path / "app.py"), cwd=tmp_path).stdout
    assert said == 'insert into relay.outbox  order.created {"id":42}\n36\n'


def test_without_extras_an_application_can_import_its_handlers(installation: Installation) -> None:
    """And all else that is meant for applications: what they share with the relay needs none of its libraries."""
    installation.python("-c", "from sinks.local import Defer, Message, Reject, Retry; from relay import *")


@pytest.mark.parametrize(
    ("command", "extra"),
    [
        ("relay status", "relay"),
        ("python -m relay status", "relay"),
        ("relay --debug demo", "demo"),
        ("relay dashboard", "dashboard"),
    ],
)
def test_without_the_extra_the_command_says_what_to_install(
    installation: Installation, wheel: Path, command: str, extra: str
) -> None:
    program, *argv = command.split()
    done = installation.run(program, argv)
    advice = shlex.join(["uv", "pip", "install", "--python", str(installation.bin / "python"), f"{wheel}[{extra}]"])
    expected = f"{OWN_ENVIRONMENT}\nError: not installed: {', '.join(LIBRARIES)}; run: {advice}\n"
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
