"""The compose file and the image's parts, without an engine.

`test_compose.py` runs `docker compose up` without the brokers, whose images are on Docker Hub. Here PostgreSQL and the
brokers are the tests' own servers, and the programs that the health checks call are those of Debian, of the wheels and
of Kafka's jars, not those inside these images.
"""

from __future__ import annotations

import json
import os
import re
import runpy
import shlex
import shutil
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import pytest

from tests.harness.command import Command
from tests.servers.base import free_port, run_server, wait_until
from tests.servers.debian import debian_root, loaded
from tests.servers.elasticmq import ElasticMq
from tests.servers.kafka import KafkaCluster
from tests.servers.packages import java_program, maven_jars
from tests.servers.postgres import find_programs
from tests.servers.prometheus import promtool
from tests.servers.redis import find_redis

ROOT = Path(__file__).parents[2]
PLUGIN = "/usr/libexec/docker/cli-plugins/docker-compose"
LONG_RUNNING = {"relay", "dashboard", "postgres", "redis", "kafka", "sqs"}


@pytest.fixture(scope="module")
def compose() -> dict[str, Any]:
    """The file as `docker compose config` understands it."""
    command = [*loaded(debian_root("trixie", "docker-compose"), PLUGIN), "--project-directory", str(ROOT)]
    environment = {name: value for name, value in os.environ.items() if name != "POSTGRES_PASSWORD"}
    done = subprocess.run(
        [*command, "--profile", "monitoring", "config", "--format", "json"],
        cwd=ROOT,
        env=environment,
        capture_output=True,
        text=True,
        check=False,
    )
    assert (done.returncode, done.stderr) == (0, "")
    config: dict[str, Any] = json.loads(done.stdout)
    return config


def test_compose_starts_things_in_order(compose: dict[str, Any]) -> None:
    services = compose["services"]
    assert services.keys() == {*LONG_RUNNING, "setup", "roles", "prometheus", "grafana"}
    assert {name for name, service in services.items() if "profiles" in service} == {"prometheus", "grafana"}
    assert {name for name, service in services.items() if "healthcheck" in service} == LONG_RUNNING
    waits = {name: on["condition"] for name, on in services["relay"]["depends_on"].items()}
    healthy = dict.fromkeys(("redis", "kafka", "sqs"), "service_healthy")
    assert waits == dict.fromkeys(("setup", "roles"), "service_completed_successfully") | healthy
    assert services["setup"]["depends_on"]["postgres"]["condition"] == "service_healthy"
    assert services["setup"]["command"] == ["apply", "--setup", "--keep-history", "--yes"]
    assert {port["host_ip"] for service in services.values() for port in service.get("ports", ())} == {"127.0.0.1"}
    for name in ("setup", "relay", "dashboard"):
        assert services[name]["read_only"] is True
        assert services[name]["cap_drop"] == ["ALL"]


def test_no_two_services_build_the_same_image(compose):
    images = [service.get("image", name) for name, service in compose["services"].items() if "build" in service]
    assert len(images) == len(set(images)) > 0


def test_the_entrypoint_of_a_windows_clone_starts(tools, tmp_path):
    checkout = ["checkout-index", f"--prefix={tmp_path}/clone/", "docker/entrypoint"]
    subprocess.run(["git", "-C", ROOT, "-c", "core.autocrlf=true", *checkout], check=True)
    tools.add("tini", "true")
    assert tools.run(["CMD", f"{tmp_path}/clone/docker/entrypoint", "run"], {}) == 0


def test_the_commands_with_which_a_release_tries_its_image(database_url, tmp_path):
    workflow = (ROOT / ".github" / "workflows" / "release.yml").read_text().replace("\\\n", "")
    words = shlex.split(re.findall(r"docker run .*", workflow)[0])
    environment = dict(word.split("=", 1) for word in words if word.startswith("RELAY_"))
    environment |= {"RELAY_DATABASE_URL": database_url, "PATH": f"{Path(sys.executable).parent}:/usr/bin:/bin"}
    subprocess.run(words[-3:], env=environment, cwd=tmp_path, timeout=100, check=True)


def test_what_is_mounted_exists(compose: dict[str, Any]) -> None:
    mounts = [mount for service in compose["services"].values() for mount in service.get("volumes", ())]
    files = {Path(mount["source"]) for mount in mounts if mount["type"] == "bind"}
    shipped = {*(ROOT / "docker").iterdir(), *(ROOT / "relay" / "telemetry" / "monitoring").iterdir()}
    assert files == shipped - {ROOT / "docker" / name for name in ("entrypoint", "healthcheck")}


def test_prometheus_takes_what_is_mounted(compose: dict[str, Any], tmp_path: Path) -> None:
    for mount in compose["services"]["prometheus"]["volumes"]:
        shutil.copy(mount["source"], tmp_path / Path(mount["target"]).name)
    code, said = promtool("check", "config", str(tmp_path / "prometheus.yml"))
    assert (code, "1 rule files found" in said) == (0, True), said


def test_the_relay_s_configuration_is_right(tmp_path: Path) -> None:
    command = Command("", tmp_path)
    (tmp_path / "relay.toml").write_text((ROOT / "docker" / "relay.toml").read_text())
    environment = {"RELAY_DATABASE_URL": "postgresql://app@postgres/app", "POSTGRES_PASSWORD": "app"}
    assert command("config", "check", **environment) == "ok\n"


class Tools:
    """Programs by the names that a health check calls, with a port of the test's own."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder

    def add(self, name: str, *command: str, more: str = "") -> None:
        file = self.folder / name
        file.write_text(f'#!/bin/sh\nexec {shlex.join(command)} "$@" {more}\n')
        file.chmod(0o755)

    def run(self, test: list[str], ports: dict[str, int]) -> int:
        """Run a health check's command as an engine does; its exit code."""
        kind, *command = test
        for original, port in ports.items():
            command = [part.replace(f":{original}", f":{port}") for part in command]
        command = [part.replace("/opt/kafka/bin/", f"{self.folder}/") for part in command]
        argv = ["/bin/sh", "-c", command[0]] if kind == "CMD-SHELL" else command
        environment = {**os.environ, "PATH": f"{self.folder}:{os.environ['PATH']}"}
        return subprocess.run(argv, env=environment, capture_output=True, timeout=60, check=False).returncode


Check = Callable[[Tools, int], None]
"""Adds the tools of a health check that is to look at a port."""


def postgres_tools(tools: Tools, port: int) -> None:
    tools.add("pg_isready", str(find_programs(18) / "pg_isready"), more=f"-p {port}")


def redis_tools(tools: Tools, port: int) -> None:
    (server,) = find_redis("redis:6.2")
    tools.add("redis-cli", str(Path(server).with_name("redis-cli")), "-p", str(port))


def kafka_tools(tools: Tools, port: int) -> None:
    jars = maven_jars("org.apache.kafka:kafka-tools:4.1.0", "org.slf4j:slf4j-nop:1.7.36")
    main = "org.apache.kafka.tools.BrokerApiVersionsCommand"
    tools.add("kafka-broker-api-versions.sh", java_program(), "-cp", f"{jars}/*", main)


def sqs_tools(tools: Tools, port: int) -> None:
    busybox = debian_root("trixie", "busybox")
    tools.add("wget", *loaded(busybox, "/usr/bin/busybox"), "wget")


@pytest.fixture
def tools(tmp_path: Path) -> Tools:
    return Tools(tmp_path)


@pytest.fixture
def port_of(request: pytest.FixtureRequest) -> Callable[[str], int]:
    """Where a service's real server listens; starts it when asked."""

    def port(service: str) -> int:
        match service:
            case "postgres":
                return urlsplit(request.getfixturevalue("postgres")).port or 5432
            case "redis":
                return urlsplit(request.getfixturevalue("redis_url")).port or 6379
            case "kafka":
                kafka: KafkaCluster = request.getfixturevalue("kafka")
                return kafka.brokers[0].port
            case _:
                elasticmq: ElasticMq = request.getfixturevalue("elasticmq")
                elasticmq.boto().create_queue(QueueName="notices")
                return elasticmq.port

    return port


@pytest.mark.parametrize(
    ("service", "original", "add"),
    [
        ("postgres", "5432", postgres_tools),
        ("redis", "6379", redis_tools),
        ("kafka", "9092", kafka_tools),
        ("sqs", "9324", sqs_tools),
    ],
    ids=["postgres", "redis", "kafka", "sqs"],
)
@pytest.mark.long
def test_health_check(
    compose: dict[str, Any], tools: Tools, port_of: Callable[[str], int], service: str, original: str, add: Check
) -> None:
    test = compose["services"][service]["healthcheck"]["test"]
    port = port_of(service)
    add(tools, port)
    assert tools.run(test, {original: port}) == 0
    nobody = free_port()
    add(tools, nobody)
    assert tools.run(test, {original: nobody}) != 0


@pytest.mark.system
@pytest.mark.parametrize(
    ("options", "variables"),
    [
        ("--grace 30s", {}),
        ("--processes 2 --http 127.0.0.2:0", {}),
        ("", {"RELAY_HTTP__ADDRESS": "127.0.0.3:0"}),
    ],
    ids=["no address", "option", "configuration"],
)
def test_health_check_finds_the_relay(outbox, monkeypatch, options, variables):
    problem = runpy.run_path(str(ROOT / "docker" / "healthcheck"))["problem"]
    outbox.configure(type="memory")
    fallback = dict(re.findall(r"(OUTBOX_RELAY_\w+)=(\S+)", (ROOT / "Dockerfile").read_text()))
    argv = [str(Path(sys.executable).with_name("relay")), "run", *options.split()]
    environment = outbox.environment | fallback | variables
    with run_server(argv, ready=lambda: True, env=environment, cwd=outbox.folder) as relay:
        monkeypatch.setenv("http_proxy", f"http://127.0.0.1:{free_port()}")
        wait_until(lambda: problem([relay.pid], "/readyz") is None, timeout=60, what="a ready relay")
        assert problem([relay.pid]) is None
    assert problem([relay.pid]) is not None


@pytest.mark.system
def test_health_check_fails_with_the_relay_s_answer(outbox):
    problem = runpy.run_path(str(ROOT / "docker" / "healthcheck"))["problem"]
    outbox.configure(type="redis-stream", url=f"redis://127.0.0.1:{free_port()}")
    with outbox.relay() as relay:
        wait_until(lambda: "503" in str(problem([relay.pid], "/readyz")), what="an unready relay")
        assert problem([relay.pid]) is None


@pytest.mark.parametrize(
    ("variables", "expected"),
    [
        ({}, "8080 127.0.0.1:0"),
        ({"PORT": "3000"}, "3000 0.0.0.0:3000"),
        ({"PORT": "3000", "HEALTH_PORT": "8080"}, "8080 0.0.0.0:8080"),
    ],
)
def test_entrypoint_chooses_the_port(tools, variables, expected):
    tools.add("tini", "sh", "-c", "echo $HEALTH_PORT $OUTBOX_RELAY_HTTP_FALLBACK")
    environment = {"PATH": f"{tools.folder}:/usr/bin:/bin", "OUTBOX_RELAY_HTTP_FALLBACK": "127.0.0.1:0", **variables}
    printed = subprocess.check_output([ROOT / "docker" / "entrypoint", "run"], env=environment, text=True)
    assert printed.strip() == expected


@pytest.mark.parametrize("certificate", ["", "-----BEGIN CERTIFICATE-----\nMII=\n-----END CERTIFICATE-----"])
def test_build_arguments_reach_pip(tools: Tools, certificate: str) -> None:
    """`test_container_image.py` builds with them. The same could go wrong if an earlier stage declared an argument."""
    (stage,) = re.findall(r"AS build\n(.*?)\nFROM ", (ROOT / "Dockerfile").read_text(), re.DOTALL)
    trusts, installs = [
        line for line in stage.replace("\\\n", "").splitlines() if "CA_CERTIFICATE" in line and "RUN" in line
    ]
    for argument in ("PIP_INDEX_URL", "CA_CERTIFICATE"):
        assert f"\n{stage}".index(f"\nARG {argument}=") < stage.index("\nRUN [ -z")
    tools.add("update-ca-certificates", "touch", str(tools.folder / "updated"))
    tools.add("python3", "sh", "-c", "env")
    environment = {
        "PATH": f"{tools.folder}:/usr/bin:/bin",
        "PIP_INDEX_URL": "https://index.example/simple",
        "CA_CERTIFICATE": certificate,
    }
    trusts = trusts.replace("/usr/local/share/ca-certificates", str(tools.folder))
    script = "\n".join(line.removeprefix("RUN ") for line in (trusts, installs))
    done = subprocess.run(["sh", "-ec", script], env=environment, capture_output=True, text=True, check=True)
    assert "PIP_INDEX_URL=https://index.example/simple\n" in done.stdout
    assert ("PIP_CERT=/etc/ssl/certs/ca-certificates.crt\n" in done.stdout) == bool(certificate)
    assert (tools.folder / "updated").exists() == bool(certificate)
    if certificate:
        assert (tools.folder / "build.crt").read_text() == f"{certificate}\n"


@pytest.mark.parametrize(
    ("arguments", "expected"),
    [
        (["run", "--http", "0.0.0.0:8080"], "-s -- relay run --http 0.0.0.0:8080"),
        (["--help"], "-s -- relay --help"),
        (["relay", "--help"], "-s -- relay --help"),
        (["sh", "-c", "relay run"], "-s -- sh -c relay run"),
        (["status"], "-s -- relay status"),
    ],
)
def test_entrypoint(tools: Tools, arguments: list[str], expected: str) -> None:
    tools.add("tini", "echo")
    tools.add("relay", "false")
    environment = {**os.environ, "PATH": f"{tools.folder}:/usr/bin:/bin"}
    done = subprocess.run(
        [ROOT / "docker" / "entrypoint", *arguments], env=environment, capture_output=True, text=True, check=True
    )
    assert done.stdout.strip() == expected
