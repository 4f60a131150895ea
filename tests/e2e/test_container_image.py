"""The image, built and run by a Docker engine.

Not proven where the engine is one of our own and no registry answers: that it builds on Docker's slim Python.
It is then built on a minimal Debian of the same suite, made by debootstrap.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any
from uuid import uuid4

import pytest

from release.version import ROOT, released
from tests.harness.contained import ContainedJobs
from tests.harness.cutover import PATIENT
from tests.harness.outbox import Outbox
from tests.servers.base import free_port, port_open, wait_until
from tests.servers.certificates import certificate
from tests.servers.docker import BUILD_S, Engine
from tests.servers.index import run_index

pytestmark = [pytest.mark.long, pytest.mark.timeout(BUILD_S)]

OURS_MB = 275
"""Python, the relay and the brokers' libraries, on top of the base."""


@contextmanager
def running(docker: Engine, image: str, outbox: Outbox, *options: str, command: tuple[str, ...] = ()) -> Iterator[str]:
    """A container that delivers what is in the outbox, with nothing that it could write to; its name."""
    name = f"relay-test-{uuid4().hex[:12]}"
    environment = [part for key, value in outbox.environment.items() for part in ("--env", f"{key}={value}")]
    locked_down = ["--network", "host", "--read-only", "--cap-drop", "ALL", "--security-opt", "no-new-privileges"]
    try:
        docker("run", "--detach", "--name", name, *locked_down, *environment, *options, image, *command)
        yield name
        if docker("inspect", "-f", "{{.State.Status}}", name) == "running":
            pytest.fail("it was not stopped")
    except BaseException:
        print(docker.run("logs", name))
        raise
    finally:
        docker.run("rm", "--force", "--volumes", name)


def stop(docker: Engine, name: str) -> int:
    """Stop it; its exit code."""
    docker("stop", "--time", "30", name)
    return int(docker("inspect", "-f", "{{.State.ExitCode}}", name))


def run_command(port: int) -> tuple[str, ...]:
    return ("run", "--http", f"127.0.0.1:{port}")


@pytest.fixture
def memory_outbox(outbox: Outbox) -> Outbox:
    outbox.configure(type="memory")
    return outbox


def test_size_and_contents(docker: Engine, relay_image: str, relay_base: str) -> None:
    size, base = (int(docker("image", "inspect", "-f", "{{.Size}}", name)) for name in (relay_image, relay_base))
    print(f"{size / 1e6:.0f} MB, of which the base has {base / 1e6:.0f}")
    assert size - base < OURS_MB * 1e6
    config: dict[str, Any] = json.loads(docker("image", "inspect", "-f", "{{json .Config}}", relay_image))
    assert config["User"] == "10001:10001"
    assert config["Labels"]["org.opencontainers.image.version"] == released()
    assert docker("run", "--rm", "--network", "none", relay_image, "--version") == f"relay {released()}"
    listed = "import importlib.metadata as m; print(*(f'{d.name}=={d.version}' for d in m.distributions()))"
    installed = docker("run", "--rm", "--network", "none", relay_image, "python", "-c", listed).split()
    pins = (ROOT / "constraints" / "image.txt").read_text().split()
    assert {one.lower().replace("_", "-") for one in installed} - set(pins) == {f"outbox-relay=={released()}"}
    assert config["Healthcheck"]["Test"][0] == "CMD"
    tools = "for tool in gcc cc make pip pip3 git curl wget; do command -v $tool; done; true"
    assert docker("run", "--rm", "--network", "none", relay_image, "sh", "-c", tools) == ""
    libraries = (
        "import botocore, confluent_kafka, nats, nkeys, pika, psycopg, redis, yaml, relay.basics.statements; "
        "print(relay.basics.statements.folder())"
    )
    folder = docker("run", "--rm", "--network", "none", "--read-only", relay_image, "python", "-c", libraries)
    assert folder.endswith("/site-packages/relay/sql")
    sinks = (
        "import botocore.session, sinks.http.sink, sinks.redis.bullmq.sink, sinks.sns.sink;"
        "botocore.session.Session().get_service_model('sns')"
    )
    docker("run", "--rm", "--network", "none", "--read-only", relay_image, "python", "-c", sinks)


def test_every_library_is_whole(docker: Engine, relay_image: str) -> None:
    """Every file that pip has installed is there, and jobs can use all of AWS, the time zones and the certificates."""
    check = """
import importlib.metadata, mimetypes, sqlite3, ssl, zoneinfo, boto3
files = [file.locate() for one in importlib.metadata.distributions() for file in one.files]
assert len(files) > 5000 and all(file.exists() for file in files)
session = boto3.Session("dummy", "dummy", region_name="us-east-1")
for service in ("ses", "dynamodb", "secretsmanager"):
    session.client(service, endpoint_url="http://127.0.0.1:1")
session.resource("dynamodb", endpoint_url="http://127.0.0.1:1")
zoneinfo.ZoneInfo("US/Eastern")
assert mimetypes.guess_type("a.pdf")[0] and ssl.create_default_context().get_ca_certs()
"""
    options = ("--rm", "--network", "none", "--read-only", "--env", "AWS_EC2_METADATA_DISABLED=true")
    docker("run", *options, relay_image, "python", "-c", check)


@pytest.mark.parametrize("options", [(), ("--user", "54321:54321")], ids=["its own user", "any uid"])
def test_the_user_has_a_name_and_a_home(docker: Engine, relay_image: str, options: tuple[str, ...]) -> None:
    check = "import getpass, pathlib; (pathlib.Path.home() / '.cache').mkdir(); print(getpass.getuser())"
    assert docker("run", "--rm", "--network", "none", *options, relay_image, "python", "-c", check) == "relay"
    assert options or docker("run", "--rm", "--network", "none", relay_image, "whoami") == "relay"


@pytest.mark.parametrize("options", [(), ("--init",)], ids=["as shipped", "--init"])
def test_docker_stop_kills_no_job(docker: Engine, relay_image: str, outbox: Outbox, options: tuple[str, ...]) -> None:
    jobs = ContainedJobs(outbox, "plain", "deaf")
    with running(docker, relay_image, outbox, *jobs.options, *options, command=run_command(free_port())) as name:
        jobs.wait_until_begun()
        docker("stop", name)
        assert docker("inspect", "-f", "{{.State.ExitCode}}", name) == "0"
    jobs.assert_given_back(cleaned_up=["plain"])


def test_builds_from_an_index_behind_a_certificate_of_its_own(
    docker: Engine, relay_base: str, build_context: str, tmp_path: Path
) -> None:
    """All that pip gets comes from there, also what builds the wheel; without the certificate nothing does.

    The same could go wrong where the index is trusted and what it links to is not: the files come from there too.
    """
    files = certificate(tmp_path)
    with run_index(files) as index:
        arguments = [f"BASE={relay_base}", f"PIP_INDEX_URL={index.url}/simple"]
        build = ["build", "--network", "host", "--target", "build"]
        build += [part for argument in arguments for part in ("--build-arg", argument)]
        untrusted = docker.run(*build, build_context, timeout=BUILD_S)
        assert untrusted.returncode != 0
        assert "CERTIFICATE_VERIFY_FAILED" in untrusted.stdout + untrusted.stderr
        assert index.served == []
        docker(*build, "--build-arg", f"CA_CERTIFICATE={files[0].read_text()}", build_context, timeout=BUILD_S)
    for name in ("psycopg", "redis", "confluent_kafka", "botocore", "hatchling"):
        assert any(f"/{name}-" in path for path in index.served), name


@pytest.mark.parametrize("command", [["--help"], ["relay", "--help"]], ids=" ".join)
def test_help_needs_nothing(docker: Engine, relay_image: str, command: list[str]) -> None:
    said = docker("run", "--rm", "--network", "none", "--read-only", relay_image, *command)
    assert said.startswith("Usage: relay ")


@pytest.mark.parametrize(
    ("options", "shell"), [((), ()), (("--init",), ()), ((), ("sh", "-c"))], ids=["as shipped", "--init", "sh -c"]
)
def test_stops_without_waiting_for_the_grace_period(
    docker: Engine, relay_image: str, memory_outbox: Outbox, options: tuple[str, ...], shell: tuple[str, ...]
) -> None:
    # The engine kills it before that period is over, and the exit code would show that.
    command = (*run_command(free_port()), "--grace", "1h")
    if shell:
        command = (*shell, " ".join(["exec", "relay", *command]))
    memory_outbox.insert(10)
    with running(docker, relay_image, memory_outbox, *options, command=command) as name:
        memory_outbox.wait_until_empty()
        assert stop(docker, name) == 0
        events = [json.loads(line) for line in docker.run("logs", name).stderr.splitlines()]
    assert [event["code"] for event in events][-3:] == ["signal_received", "relay_draining", "relay_stopped"]
    assert "started_by_shell" not in [event["code"] for event in events]


def test_warns_of_a_shell_without_exec(docker: Engine, relay_image: str, memory_outbox: Outbox) -> None:
    with running(docker, relay_image, memory_outbox, command=("sh", "-c", "relay run; echo ended")) as name:
        wait_until(lambda: "started_by_shell" in docker.run("logs", name).stderr, timeout=60, interval=0.5)
        assert stop(docker, name) != 0


def test_stops_when_it_has_hardly_started(docker: Engine, relay_image: str, memory_outbox: Outbox) -> None:
    with running(docker, relay_image, memory_outbox, command=run_command(free_port())) as name:
        # Until it listens to signals they end it as they end any process, and not, as a first process, never.
        assert stop(docker, name) in (0, 143)


@pytest.mark.parametrize(
    ("variable", "command"),
    [
        ("HEALTH_PORT={port}", ()),
        ("PORT={port}", ()),
        ("PORT={port}", ("run", "--grace", "20s")),
        ("http_proxy=http://127.0.0.1:{port}", ("run", "--grace", "20s")),
        ("HEALTH_PORT=1", ("sh", "-c", "exec relay run --http 127.0.0.1:0")),
    ],
)
def test_becomes_healthy_and_unhealthy(
    docker: Engine, relay_image: str, memory_outbox: Outbox, variable: str, command: tuple[str, ...]
) -> None:
    port = free_port()
    options = ["--health-interval", "1s", "--health-retries", "1", "--env", variable.format(port=port)]

    def health() -> str:
        return docker("inspect", "-f", "{{.State.Health.Status}}", name)

    # `docker kill` reaches the first process only, which is not the relay.
    its_process = "$(cut -d ' ' -f 1 /proc/1/task/1/children)"
    with running(docker, relay_image, memory_outbox, *options, command=command) as name:
        wait_until(lambda: health() == "healthy", timeout=60, interval=0.5, what="it being healthy")
        assert port_open(port) == variable.endswith("PORT={port}")
        docker("exec", name, "sh", "-c", f"kill -STOP {its_process}")
        wait_until(lambda: health() == "unhealthy", timeout=60, interval=0.5, what="it being unhealthy")
        docker("exec", name, "sh", "-c", f"kill -CONT {its_process}")
        assert stop(docker, name) == 0


def test_health_check_passes_with_a_twentieth_of_a_cpu(docker, relay_image, memory_outbox):
    def exit_codes():
        health = json.loads(docker("inspect", "-f", "{{json .State.Health}}", name))
        return [check["ExitCode"] for check in health["Log"] or []]

    with running(docker, relay_image, memory_outbox, "--cpus", "0.05", command=("run",)) as name:
        memory_outbox.insert(10)
        wait_until(lambda: memory_outbox.count() == 0, timeout=400, interval=1, what="the delivery")
        wait_until(lambda: exit_codes()[-3:] == [0] * 3, timeout=300, interval=2, what="three passed checks in a row")
        docker("kill", name)


def test_a_small_container_warns_and_survives_with_the_advised_limit(
    docker: Engine, relay_image: str, outbox: Outbox, redis_url: str
) -> None:
    def codes() -> list[str]:
        return [json.loads(line)["code"] for line in docker.run("logs", name).stderr.splitlines()]

    options, keys = ("--memory", "256m", "--memory-swap", "256m"), {"type": "redis-stream", "url": redis_url, **PATIENT}
    outbox.configure(**keys)
    with running(docker, relay_image, outbox, *options, command=("run",)) as name:
        wait_until(lambda: "memory_too_small" in codes(), timeout=60, interval=0.5, what="the warning")
        assert "message_bytes to 22MiB" in docker.run("logs", name).stderr
        assert stop(docker, name) == 0
    outbox.configure(**keys, message_bytes="22MiB")
    for mib in (60, 21):
        outbox.sql("insert into relay.outbox (kind, payload) select 'a', to_json(repeat('x', %s))", mib * 2**20)
    with running(docker, relay_image, outbox, *options, command=("run",)) as name:
        outbox.wait_until_empty()
        assert (stop(docker, name), outbox.count(table="dead")) == (0, 1)
        assert "memory_too_small" not in codes()
