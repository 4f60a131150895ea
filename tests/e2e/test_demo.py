"""`relay demo` as a person runs it, on a smaller scale: everything adds up, and nothing stays."""

from __future__ import annotations

import json
import os
import re
import shlex
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from pathlib import Path

import psutil
import psycopg
import pytest
import redis
import requests

from relay.demo.playground import MAX_LOG_BYTES, MAX_PENDING
from tests.harness.facts import Facts
from tests.harness.installations import Installation, build_wheel, copy_checkout
from tests.servers.base import wait_until
from tests.servers.pythons import PYTHON_VERSIONS, find_python
from tests.servers.redis import DEFAULT_VERSION, find_redis

pytestmark = pytest.mark.timeout(900)

DEMO = [sys.executable, "-m", "relay", "demo", "--messages", "1500"]
HELD = re.compile(r"killed with SIGKILL while it held .*[1-9]\d* messages for (Redis stream|Sidekiq queues)")
TOLD = re.compile(r"^  (\w+): +(.*)", re.MULTILINE)
ROW = re.compile(r"(\w+ \w+) +([\d,]+) +([\d,]+) +([\d,]+) +([\d,]+) +([\d,]+)")


@pytest.fixture
def folder() -> Iterator[Path]:
    """Where the demo makes its temporary files: empty, and used by nobody, at the end."""
    with tempfile.TemporaryDirectory(prefix="relay-test-demo-") as name:
        folder = Path(name)
        folder.chmod(0o711)  # PostgreSQL runs as another user where we are root
        yield folder
        assert list(folder.iterdir()) == []
        assert processes(folder) == []


def variables(folder: Path, tmp_path: Path, redis: str = DEFAULT_VERSION) -> dict[str, str]:
    """The demo's variables, with a redis-server of this version on the path. Those of a relay must not matter."""
    program = tmp_path / "system" / "redis-server"
    program.parent.mkdir()
    program.write_text(f'#!/bin/sh\nexec {shlex.join(find_redis(redis))} "$@"\n')
    program.chmod(0o755)
    return {
        "PATH": f"{program.parent}{os.pathsep}{os.environ['PATH']}",
        "TMPDIR": str(folder),
        "RELAY_DATABASE_URL": f"postgresql:///other?host={tmp_path}",
        "AWS_EC2_METADATA_DISABLED": "true",
    }


def processes(folder: Path) -> list[psutil.Process]:
    """The processes that work in this folder, or were told to make their temporary files there."""
    return [
        process
        for process in psutil.process_iter(["environ", "cwd"])
        if (process.info["environ"] or {}).get("TMPDIR") == str(folder)
        # Some servers write their titles over their environment.
        or Path(process.info["cwd"] or "/").is_relative_to(folder.resolve())
    ]


def play(argv: Sequence[str | Path], env: dict[str, str], cwd: Path) -> str:
    """What a demo printed; it must succeed without a word on standard error."""
    process = subprocess.Popen(argv, env=env, cwd=cwd, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)
    try:
        output, errors = process.communicate(timeout=600)
    finally:
        process.terminate()
        process.wait(30)
    assert (process.returncode, errors) == (0, ""), output
    return output


def check_adds_up(output: str) -> None:
    assert HELD.search(output), output
    rows = {title: [int(n.replace(",", "")) for n in numbers] for title, *numbers in ROW.findall(output)}
    assert list(rows) == ["Redis stream", "Sidekiq queues", "Kafka topic", "SQS queue"]
    for written, _, delivered, duplicates, lost in rows.values():
        assert (delivered, duplicates, lost) == (written, 0, 0)
        assert written > 0
    assert rows["Redis stream"][1] > 0, "nothing was rolled back"
    assert "It adds up" in output
    assert "left_behind" not in output, "the demo must describe its own table in full"
    assert output == Facts("ramp ... 50 % ... 10 % ... consumers")
    assert output == Facts("ramp ... 100 %")
    assert "missing: 0, duplicated: 0, altered: 0" in output
    (moved,) = re.findall(r"^\d,\d{3} +([\d,]+) +([\d,]+) +0 +0$", output, re.MULTILINE)
    assert all(int(number.replace(",", "")) > 100 for number in moved)


@pytest.mark.parametrize(
    "python", [pytest.param(None, id="this"), *(pytest.param(one, marks=pytest.mark.long) for one in PYTHON_VERSIONS)]
)
def test_adds_up_from_an_installed_package(python: str | None, folder: Path, tmp_path: Path) -> None:
    installation = Installation(tmp_path / "venv", find_python(python) if python else sys.executable)
    installation.install(f"{build_wheel(tmp_path / 'dist')}[demo]")
    env = installation.environment(**variables(folder, tmp_path, "redis:8.0" if python else DEFAULT_VERSION))
    check_adds_up(play([installation.bin / "relay", "demo", "--messages", "1000"], env, tmp_path))


@contextmanager
def kept_running(program, env, cwd):
    """`relay demo --keep-running` on a terminal: the process, the terminal, and a function that waits for a text."""
    ours, theirs = os.openpty()
    login = "import os, sys; os.login_tty(0); os.execv(sys.argv[1], sys.argv[1:])"
    argv = [sys.executable, "-c", login, *program, "demo", "--keep-running"]
    process = subprocess.Popen(argv, stdin=theirs, env=env, cwd=cwd)
    os.close(theirs)
    os.set_blocking(ours, False)
    output = bytearray()

    def printed(text):
        def read():
            with suppress(OSError):
                output.extend(terminal.read(65536) or b"")
            return text.encode() in output or process.poll() is not None

        wait_until(read, timeout=200, what=text)
        assert text in output.decode()
        return output.decode().replace("\r", "")

    with open(ours, "r+b", buffering=0) as terminal:
        try:
            yield process, terminal, printed
        finally:
            process.terminate()
            process.wait(60)


def check_listens_on_loopback(process):
    demo, hosts = psutil.Process(process.pid), set()
    for one in [demo, *demo.children(recursive=True)]:
        with suppress(psutil.NoSuchProcess):
            hosts |= {socket.laddr.ip for socket in one.net_connections() if socket.status == psutil.CONN_LISTEN}
    assert hosts == {"127.0.0.1"}


def check_dashboard(told):
    with requests.Session() as browser:
        browser.trust_env = False
        (token,) = re.findall(r'name="token" value="([^"]+)"', browser.get(told["dashboard"]).text)
        form = {"token": token, "name": told["user"], "password": told["password"]}
        page = browser.post(f"{told['dashboard']}login", form)
    assert (page.status_code, page.url, "events" in page.text) == (200, told["dashboard"], True)


@pytest.mark.long
def test_keep_running_delivers_a_newcomers_message_with_only_its_extra(folder, tmp_path):
    installation = Installation(tmp_path / "venv", sys.executable)
    installation.install(f"{build_wheel(tmp_path / 'dist')}[demo]")
    env = installation.environment(**variables(folder, tmp_path))
    other_terminal = {"PATH": os.defpath, "RELAY_DATABASE_URL": env["RELAY_DATABASE_URL"]}

    def typed(command):
        return play(["sh", "-c", command], other_terminal, tmp_path)

    with kept_running([installation.bin / "relay"], env, tmp_path) as (process, terminal, printed):
        welcome = printed("Ctrl-C")
        write, status, trace = re.findall(r"^  (/.*)", welcome, re.MULTILINE)
        message_id = typed(write).strip()
        assert "order.paid" not in printed('greeting {"text"')
        assert typed(status) == Facts("events ... jobs")
        assert message_id in typed(trace)
        check_dashboard(dict(TOLD.findall(welcome)))
        check_listens_on_loopback(process)
        terminal.write(b"\x03")
        assert process.wait(60) == 0


@pytest.mark.one_case
@pytest.mark.parametrize("ending", ["closed terminal", "SIGTERM"])
def test_keep_running_stays_small_and_cleans_up(ending, folder, tmp_path):
    env = os.environ | variables(folder, tmp_path)
    with kept_running(DEMO[:3], env, tmp_path) as (process, terminal, printed):
        told = dict(TOLD.findall(printed("Ctrl-C")))
        (log,) = folder.glob("*/postgres.log")

        def wait_for_rounds(number):
            for _ in range(number):
                os.truncate(log, MAX_LOG_BYTES + 1)
                wait_until(lambda: log.stat().st_size < MAX_LOG_BYTES, what="the log being emptied")

        with (
            psycopg.connect(told["database"], autocommit=True) as conn,
            closing(redis.from_url(told["Redis"])) as client,
        ):
            wait_until(lambda: client.xlen("events") and client.exists("queues"), what="the traffic")
            later = "select 'later', '1', now() + '1 day' from generate_series(1, %s)"
            conn.execute(f"insert into relay.outbox (kind, payload, run_at) {later}", [MAX_PENDING])
            wait_for_rounds(2)
            ((since,),) = conn.execute("select now()")
            wait_for_rounds(2)
            assert conn.execute("select kind from relay.outbox where created_at > %s", [since]).fetchall() == []
            wait_until(lambda: not client.llen("queue:default"), what="the jobs being taken")
        if ending == "SIGTERM":
            process.terminate()
        else:
            terminal.close()
        assert process.wait(60) == 0


def test_keep_running_takes_no_number_of_messages():
    done = subprocess.run([*DEMO, "--keep-running"], capture_output=True, text=True, check=False)
    assert (done.returncode, done.stderr) == (2, Facts("--messages ... --keep-running"))


@pytest.mark.long
def test_adds_up_in_the_checkout(folder: Path, tmp_path: Path) -> None:
    check_adds_up(play(DEMO, {**os.environ, **variables(folder, tmp_path)}, tmp_path))


@pytest.mark.long
def test_make_demo_installs_no_tool_of_development(folder: Path, tmp_path: Path) -> None:
    checkout = copy_checkout(tmp_path / "checkout")
    outside_make = {name: value for name, value in os.environ.items() if not name.startswith(("MAKE", "MFLAGS"))}
    env = {
        **outside_make,
        **variables(folder, tmp_path),
        "TMPDIR": tempfile.gettempdir(),
    }  # Installers leave files there.
    done = subprocess.run(["make", "demo"], cwd=checkout, env=env, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    check_adds_up(done.stdout)
    programs = {path.name for path in (checkout / ".venv" / "bin").iterdir()}
    assert programs & {"relay", "pytest", "mypy", "ruff"} == {"relay"}


@pytest.mark.long
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM], ids=lambda number: number.name)
def test_interrupted_in_the_middle(folder: Path, tmp_path: Path, number: signal.Signals) -> None:
    output = tmp_path / "output"
    with output.open("wb") as file:
        process = subprocess.Popen(DEMO, env={**os.environ, **variables(folder, tmp_path)}, stdout=file, stderr=file)
    try:
        wait_until(lambda: b"written" in output.read_bytes(), timeout=200, what="the demo writing")
        assert len(processes(folder)) > 5
        process.send_signal(number)
        assert process.wait(60) == 130
    finally:
        process.terminate()  # so that it ends its servers, whatever failed here
        process.wait(30)
    assert output.read_text().endswith("Interrupted.\n")


@pytest.mark.long
def test_with_json_the_story_goes_to_standard_error(folder: Path, tmp_path: Path) -> None:
    command = [*DEMO[:-1], "200", "--json"]
    done = subprocess.run(command, env=variables(folder, tmp_path), capture_output=True, text=True, check=False)
    assert (done.returncode, "It adds up" in done.stderr) == (0, True), done.stderr
    totals = json.loads(done.stdout)["sinks"]
    assert len(totals) == 4
    assert all(0 < one["written"] == one["delivered"] for one in totals.values())
