"""A stand-in for the kubelet, which would change the machine's cgroups and kernel settings.

It runs the pods that the real controllers create, probes and stops them as their specifications say, and reports their
status to the API server. Each pod has a loopback address of its own. A container that ends is not restarted.
"""

from __future__ import annotations

import base64
import json
import random
import subprocess
import threading
import time
from collections.abc import Iterator, Mapping
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import closing, contextmanager
from datetime import UTC, datetime
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from typing import Any

from tests.kubernetes.pods import Containers, Processes, prepare
from tests.servers.kubernetes import Cluster

POLL_S = 0.1


class Probe:
    """One probe of a container. `passing` is None until it has succeeded or reached its threshold of failures."""

    def __init__(self, container: Mapping[str, Any], name: str, address: str) -> None:
        self._spec = container.get(name)
        self._address = address
        self._ports = {port["name"]: port["containerPort"] for port in container.get("ports", ())}
        self._failures = 0
        self._due = time.monotonic() + (self._spec or {}).get("initialDelaySeconds", 0)
        self.passing: bool | None = None if self._spec else True

    def run_if_due(self) -> None:
        if self._spec and time.monotonic() >= self._due:
            self._due = time.monotonic() + self._spec["periodSeconds"]
            self._failures = 0 if self._succeeds(self._spec) else self._failures + 1
            if not 0 < self._failures < self._spec["failureThreshold"]:
                self.passing = self._failures == 0

    def _succeeds(self, spec: Mapping[str, Any]) -> bool:
        get = spec["httpGet"]
        headers = {header["name"]: header["value"] for header in get.get("httpHeaders", ())}
        try:
            with closing(HTTPConnection(self._address, self._ports[get["port"]], spec["timeoutSeconds"])) as connection:
                connection.request("GET", get["path"], headers=headers)
                return 200 <= connection.getresponse().status < 400
        except OSError, HTTPException:
            return False


class Pod:
    """One pod, from its creation to its deletion."""

    def __init__(self, node: Node, document: Mapping[str, Any], address: str) -> None:
        self._node = node
        self.document = document
        """As the API server had it last."""
        self.name: str = document["metadata"]["name"]
        self.component: str = document["metadata"]["labels"]["app.kubernetes.io/component"]
        self.address = address
        self.folder = node.folder / self.name
        self.ready = False
        self.exit_code: int | None = None
        self._path = f"{node.api}/pods/{self.name}"

    @property
    def log(self) -> str:
        file = self.folder / "log"
        return file.read_text(encoding="utf-8") if file.exists() else ""

    def events(self, code: str) -> list[dict[str, Any]]:
        """Its log events with this code."""
        events = [json.loads(line) for line in self.log.split("\n")[:-1] if line.startswith("{")]
        return [event for event in events if event.get("code") == code]

    @property
    def terminating(self) -> bool:
        return "deletionTimestamp" in self.document["metadata"]

    def run(self) -> None:
        node = self._node
        # The API server deletes a pod without a node at once, with no grace period.
        node.cluster("POST", f"{self._path}/binding", {"metadata": {"name": self.name}, "target": {"name": "test"}})
        container = prepare(self.document["spec"], node.look_up, {"status.podIP": self.address}, self.folder)
        argv, env = node.runtime.command(self.name, container)
        with (self.folder / "log").open("wb") as log:
            process = subprocess.Popen(argv, env=env, cwd=self.folder, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        try:
            self._report("Running")
            self._probe(process)
            if self.terminating:
                process.terminate()
                process.wait(self.document["metadata"]["deletionGracePeriodSeconds"])
        finally:
            process.kill()
            self.exit_code, self.ready = process.wait(), False
            node.runtime.remove(self.name)
        if self.terminating or self.document["spec"]["restartPolicy"] == "Never":
            self._report("Failed" if self.exit_code else "Succeeded")
        else:
            assert node.stopping.is_set(), f"{self.name} ended by itself, with {self.exit_code}"
        while not node.stopping.wait(POLL_S):
            if self.terminating:
                node.cluster.request("DELETE", self._path, gracePeriodSeconds="0")
                return

    def _probe(self, process: subprocess.Popen[bytes]) -> None:
        """Until the container ends, or should."""
        (spec,) = self.document["spec"]["containers"]
        startup, live, ready = (
            Probe(spec, f"{kind}Probe", self.address) for kind in ("startup", "liveness", "readiness")
        )
        while process.poll() is None and not self.terminating and not self._node.stopping.wait(POLL_S):
            for probe in (live, ready) if startup.passing else (startup,):
                probe.run_if_due()
            assert False not in (startup.passing, live.passing), f"a kubelet would have restarted {self.name}"
            if bool(ready.passing) != self.ready:
                self.ready = not self.ready
                self._report("Running")

    def _report(self, phase: str) -> None:
        now = datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
        conditions = [{"type": "Ready", "status": str(self.ready), "lastTransitionTime": now}]
        self._node.cluster("PATCH", f"{self._path}/status", {"status": {"phase": phase, "conditions": conditions}})


class Node:
    """Runs the pods of one namespace."""

    def __init__(self, cluster: Cluster, namespace: str, runtime: Processes | Containers, folder: Path) -> None:
        self.cluster = cluster
        self.api = f"/api/v1/namespaces/{namespace}"
        self.runtime = runtime
        self.folder = folder
        self.stopping = threading.Event()
        self._pods: dict[str, Pod] = {}

    def pods(self, component: str | None = None) -> list[Pod]:
        """The pods that it has ever run, the oldest first."""
        return [pod for pod in list(self._pods.values()) if component in (None, pod.component)]

    def look_up(self, kind: str, name: str) -> Mapping[str, str]:
        data = self.cluster("GET", f"{self.api}/{kind.lower()}s/{name}")["data"]
        return {key: base64.b64decode(value).decode() for key, value in data.items()} if kind == "Secret" else data

    @contextmanager
    def running(self) -> Iterator[None]:
        """Run pods for the length of a `with` block. At its end, raises what went wrong with one of them."""
        work: list[Future[None]] = []
        with ThreadPoolExecutor(100) as threads:
            work.append(threads.submit(self._watch, threads, work))
            try:
                yield
            finally:
                self.stopping.set()
                for pod in self.pods():
                    print(f"--- {pod.name}, exit code {pod.exit_code}\n{pod.log[-2000:]}")
                for future in work:
                    future.result()

    def _watch(self, threads: ThreadPoolExecutor, work: list[Future[None]]) -> None:
        network = f"127.{random.randrange(1, 255)}.{random.randrange(255)}"
        while not self.stopping.wait(POLL_S):
            for document in self.cluster("GET", f"{self.api}/pods")["items"]:
                uid = document["metadata"]["uid"]
                if uid not in self._pods:
                    self._pods[uid] = Pod(self, document, f"{network}.{len(self._pods) + 1}")
                    work.append(threads.submit(self._pods[uid].run))
                self._pods[uid].document = document
