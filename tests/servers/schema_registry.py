"""Apicurio Registry (from Maven Central) with its Confluent-compatible API, and its Java Avro deserializer."""

from __future__ import annotations

import json
import subprocess
import tempfile
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from urllib.parse import quote
from urllib.request import Request, urlopen

import pytest

from tests.servers.base import LOCALHOST, ServerUnavailable, cache_dir, downloads, free_port, locked, run_server
from tests.servers.packages import CHEAP_JAVA, java_program, maven_jars, run_maven, run_quietly

VERSION = "2.6.13.Final"
SERVER = f"io.apicurio:apicurio-registry-app:{VERSION}:tar.gz:all"
DESERIALIZER = f"io.apicurio:apicurio-registry-serdes-avro-serde:{VERSION}"
JVM = ("-Xmx384m", *CHEAP_JAVA)


@dataclass(frozen=True)
class SchemaRegistry:
    """A running registry. Tests share it, so each uses subjects of its own."""

    port: int

    @property
    def url(self) -> str:
        return f"http://{LOCALHOST}:{self.port}/apis/ccompat/v7"

    def register(
        self, subject: str, schema: Any, kind: str = "AVRO", references: Sequence[tuple[str, str]] = ()
    ) -> int:
        """Add a version to a subject, and return its schema id. `references` are pairs of name and subject."""
        body = {
            "schemaType": kind,
            "schema": schema if kind == "PROTOBUF" else json.dumps(schema),
            "references": [{"name": name, "subject": other, "version": 1} for name, other in references],
        }
        return int(self.request("POST", f"subjects/{quote(subject, safe='')}/versions", body)["id"])

    def request(self, method: str, path: str, body: Any = None) -> Any:
        data = None if body is None else json.dumps(body).encode()
        headers = {"Content-Type": "application/vnd.schemaregistry.v1+json"}
        with urlopen(Request(f"{self.url}/{path}", data, headers, method=method), timeout=60) as response:
            return json.load(response)

    def consume_in_java(self, bootstrap: str, topic: str, count: int) -> list[Any]:
        """Return key and value of the first records of partition 0, as a Java consumer with Avro deserializers does."""
        jars, source = maven_jars(DESERIALIZER), Path(__file__).with_name("AvroConsumer.java")
        native_api = f"http://{LOCALHOST}:{self.port}/apis/registry/v2"
        argv = [
            java_program(),
            *JVM,
            "-Dfile.encoding=UTF-8",
            "-cp",
            f"{jars}/*",
            source,
            bootstrap,
            native_api,
            topic,
            str(count),
        ]
        done = subprocess.run(argv, capture_output=True, encoding="utf-8", timeout=100, check=False)
        assert done.returncode == 0, done.stderr
        return [json.loads(line, parse_float=str) for line in done.stdout.splitlines()]


@downloads
def runner_jar() -> Path:
    """Download and unpack the server once. Raises `ServerUnavailable`."""
    folder = cache_dir() / "maven" / f"apicurio-registry-{VERSION}"
    with locked("maven"):
        if not folder.is_dir():
            folder.parent.mkdir(exist_ok=True)
            with tempfile.TemporaryDirectory(dir=folder.parent) as scratch:
                try:
                    run_maven("dependency:copy", f"-Dartifact={SERVER}", f"-DoutputDirectory={scratch}")
                except RuntimeError as error:
                    raise ServerUnavailable("Apicurio Registry", f"{SERVER} (Maven)", str(error)) from error
                unpacked = Path(scratch, "unpacked")
                unpacked.mkdir()
                run_quietly("tar", "xzf", *Path(scratch).glob("*.tar.gz"), "-C", unpacked)
                unpacked.rename(folder)
    return next(folder.glob("*-runner.jar"))


@pytest.fixture(scope="session")
def schema_registry() -> Iterator[SchemaRegistry]:
    registry = SchemaRegistry(free_port())
    argv = [
        java_program(),
        *JVM,
        f"-Dquarkus.http.host={LOCALHOST}",
        f"-Dquarkus.http.port={registry.port}",
        "-jar",
        runner_jar(),
    ]
    with (
        tempfile.TemporaryDirectory(prefix="relay-test-apicurio-") as folder,
        run_server(
            argv, ready=lambda: registry.request("GET", "subjects") == [], name="apicurio", timeout=180, cwd=folder
        ),
    ):
        yield registry
