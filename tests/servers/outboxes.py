"""Other libraries' outboxes with their own ways to Kafka: Eventuate Tram (from Maven) and Watermill (built with Go)."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path
from urllib.parse import urlencode, urlsplit

from tests.servers.base import Server, run_server, wait_until
from tests.servers.debian import debian_root
from tests.servers.packages import CHEAP_JAVA, java_program, maven_jars, run_quietly

HERE = Path(__file__).parent
TRAM_JARS = (
    "io.eventuate.tram.core:eventuate-tram-producer-jdbc:0.36.0.RELEASE",
    "io.eventuate.tram.core:eventuate-tram-consumer-kafka:0.36.0.RELEASE",
    "io.eventuate.common:eventuate-common-flyway:0.20.0.RELEASE",
    "io.eventuate.common:eventuate-common-spring-jdbc:0.20.0.RELEASE",
    "org.postgresql:postgresql:42.3.6",
)
CDC_JARS = ("io.eventuate.cdc:eventuate-tram-cdc-connector:0.16.0.RELEASE",)
EVENTUATE_ENV = {"EVENTUATE_MAC_ADDRESS": "1"}
"""Eventuate's ids contain the address of a network card, which a container may lack."""

Write = Callable[[object], None]


@contextmanager
def _writer(argv: Sequence[str | Path], **env: str) -> Iterator[Write]:
    """Run a program that reads lines of JSON, and answers each with the line "written"."""
    pipe = subprocess.PIPE
    with subprocess.Popen(argv, stdin=pipe, stdout=pipe, text=True, env=os.environ | env) as process:

        def write(value: object) -> None:
            assert process.stdin
            assert process.stdout
            print(json.dumps(value), file=process.stdin, flush=True)
            assert "written\n" in process.stdout, "the writer has ended"

        try:
            yield write
        finally:
            process.kill()


def _java(jars: Sequence[str], source: str, *arguments: str) -> list[str]:
    options = ["-Xmx256m", "-Dfile.encoding=UTF-8", *CHEAP_JAVA]
    return [java_program(), *options, "-cp", f"{maven_jars(*jars)}/*", str(HERE / source), *arguments]


def _jdbc(url: str) -> str:
    address = urlsplit(url)
    login = urlencode({"user": address.username, "password": address.password or ""})
    return f"jdbc:postgresql://{address.hostname}:{address.port}{address.path}?{login}"


def tram_writer(url: str) -> AbstractContextManager[Write]:
    """Tram's producer, which first creates `eventuate.message`. It takes lists of `{topic, payload, headers}`."""
    return _writer(_java(TRAM_JARS, "EventuateTram.java", "write", _jdbc(url)), **EVENTUATE_ENV)


def run_eventuate_cdc(url: str, bootstrap: str) -> None:
    """Let the CDC service's polling reader send and mark all unpublished rows."""
    run_quietly(*_java(CDC_JARS, "EventuateCdc.java", _jdbc(url), bootstrap), **EVENTUATE_ENV)


def handled_by_tram(bootstrap: str, topics: Sequence[str], count: int) -> list[dict[str, str]]:
    """The `id` and the `payload` of each message that Tram's consumer passes to its handler, once there are `count`."""

    def handled() -> list[dict[str, str]]:
        lines = server.log.read_text(encoding="utf-8").split("\n")
        return [json.loads(line.removeprefix("handled ")) for line in lines if line.startswith("handled ")]

    argv = _java(TRAM_JARS, "EventuateTram.java", "consume", bootstrap, ",".join(topics))
    with run_server(argv, ready=lambda: True, name="tram", stop_signal=9) as server:
        try:
            wait_until(lambda: len(handled()) >= count, timeout=120, what=f"{count} handled messages")
        except TimeoutError as error:
            error.add_note(server.tail())
            raise
        return handled()


class Watermill:
    """A program with Watermill's default schema and forwarder, whose Kafka key is the metadata `partition_key`."""

    def __init__(self, url: str, folder: Path) -> None:
        """Build the program in `folder`, and let it create its tables."""
        self.url, self.program = url, folder / "watermill"
        go = shutil.which("go") or next(debian_root("sid", "golang-go").glob("usr/lib/go-*/bin/go"))
        build = ["build", "-C", str(HERE / "watermill"), "-buildvcs=false", "-o", str(self.program)]
        run_quietly(go, *build, "-gcflags=all=-N -l -dwarf=false", "-ldflags=-s", CGO_ENABLED="0")  # quickly
        run_quietly(self.program, "create", url)

    def writer(self) -> AbstractContextManager[Write]:
        """It takes `{transaction, events, commit}`: any name, a list of `{topic, payload, metadata}`, and a boolean.

        Payloads are in Base64.
        """
        return _writer([self.program, "write", self.url])

    def forwarder(self, bootstrap: str, *, has_keys: bool = True) -> AbstractContextManager[Server]:
        command = "forward" if has_keys else "forward-without-keys"
        return run_server([self.program, command, self.url, bootstrap], ready=lambda: True)
