"""Debian's Prometheus, which scrapes relays on this machine."""

from __future__ import annotations

import json
import subprocess
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from dataclasses import dataclass
from http.client import HTTPConnection
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

from tests.servers.base import LOCALHOST, free_port, run_server
from tests.servers.debian import debian_root, loaded


def program(name: str) -> list[str]:
    """How to run `prometheus` or `promtool`."""
    return loaded(debian_root("trixie", "prometheus", "promtool"), f"/usr/bin/{name}")


def promtool(*arguments: str, given: str = "") -> tuple[int, str]:
    """Its exit code, and all that it says."""
    done = subprocess.run([*program("promtool"), *arguments], input=given, capture_output=True, text=True, check=False)
    return done.returncode, done.stdout + done.stderr


@dataclass(frozen=True)
class Prometheus:
    """A running one."""

    port: int

    def ask(self, path: str, **parameters: str) -> Any:
        """The `data` of an answer of its API."""
        with closing(HTTPConnection(LOCALHOST, self.port, timeout=60)) as connection:
            connection.request("GET", f"/api/v1/{path}?{urlencode(parameters)}")
            answer = json.loads(connection.getresponse().read())
        assert answer["status"] == "success", answer
        return answer["data"]

    def query(self, expression: str) -> list[tuple[dict[str, str], float]]:
        """The labels and the value of each series, now."""
        return [(one["metric"], float(one["value"][1])) for one in self.ask("query", query=expression)["result"]]

    def alerts(self, state: str = "firing") -> list[dict[str, str]]:
        """The labels of every alert that has been in this state since the start."""
        return [labels for labels, _ in self.query(f'last_over_time(ALERTS{{alertstate="{state}"}}[1d])')]


@contextmanager
def run_prometheus(rules: str, ports: Sequence[int], every: str) -> Iterator[Prometheus]:
    """Run one for the length of a `with` block.

    Args:
        rules: the text of a rule file.
        ports: of the relays.
        every: the time between two scrapes, and between two evaluations of the rules.

    Raises:
        ServerUnavailable: it cannot be had here.
    """
    with tempfile.TemporaryDirectory(prefix="relay-test-prometheus-") as name:
        folder, prometheus = Path(name), Prometheus(free_port())
        targets = [f"{LOCALHOST}:{port}" for port in ports]
        configuration = {
            "global": {"scrape_interval": every, "evaluation_interval": every},
            "rule_files": ["rules.yml"],
            "scrape_configs": [{"job_name": "relay", "static_configs": [{"targets": targets}]}],
        }
        (folder / "rules.yml").write_text(rules)
        (folder / "prometheus.yml").write_text(json.dumps(configuration))
        argv = [
            *program("prometheus"),
            f"--config.file={folder}/prometheus.yml",
            f"--storage.tsdb.path={folder}/data",
            f"--web.listen-address={LOCALHOST}:{prometheus.port}",
        ]
        with run_server(argv, ready=lambda: prometheus.ask("rules")["groups"], name="prometheus"):
            yield prometheus
