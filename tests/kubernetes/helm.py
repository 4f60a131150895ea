"""The command `helm` with our chart."""

from __future__ import annotations

import subprocess
import tempfile
from collections.abc import Mapping
from copy import deepcopy
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest
import yaml

from tests.servers.kubernetes import helm_program

ROOT = Path(__file__).parents[2]
CHART = ROOT / "deploy" / "helm" / "outbox-relay"
EVERYTHING = yaml.safe_load(Path(__file__).with_name("everything.yaml").read_text(encoding="utf-8"))
USUAL = f"--values={Path(__file__).with_name('usual.yaml')}"


@dataclass(frozen=True)
class Helm:
    """Without a `kubeconfig` it knows no cluster: never that of the person who runs the tests."""

    major: int = 4
    namespace: str = "apps"
    kubeconfig: Path | None = None

    def run(self, *arguments: str, values: Mapping[str, Any] | None = None) -> subprocess.CompletedProcess[str]:
        """A command, to its end."""
        with tempfile.TemporaryDirectory(prefix="relay-test-helm-") as home:
            return subprocess.run(
                [helm_program(self.major), *arguments, f"--namespace={self.namespace}"]
                + (["--values=-"] if values is not None else []),
                input=yaml.safe_dump(values),
                env={"HOME": home, "KUBECONFIG": str(self.kubeconfig or Path(home) / "none")},
                capture_output=True,
                encoding="utf-8",
                check=False,
            )

    def __call__(self, *arguments: str, values: Mapping[str, Any] | None = None) -> str:
        """What it printed; it must succeed."""
        done = self.run(*arguments, values=values)
        assert done.returncode == 0, f"helm {' '.join(arguments)}:\n{done.stdout}{done.stderr}"
        return done.stdout

    def render(self, values: Mapping[str, Any], *options: str, chart: Path = CHART) -> dict[tuple[str, str], Any]:
        """The objects of a release called `relay`, by kind and name."""
        text = self("template", "relay", str(chart), *options, values=values)
        objects = [one for one in yaml.safe_load_all(text) if one]
        found = {(one["kind"], one["metadata"]["name"]): one for one in objects}
        assert len(found) == len(objects), "two objects have the same name"
        return found


every_helm = pytest.mark.parametrize("helm", [Helm(4), pytest.param(Helm(3), marks=pytest.mark.long)], ids=["4", "3"])


def changed(path: str, value: object) -> dict:
    """`everything.yaml` with another value at a dotted path."""
    values = deepcopy(EVERYTHING)
    *parents, last = (int(part) if part.isdecimal() else part for part in path.split("."))
    place = values
    for part in parents:
        place = place[part] if isinstance(place, list) else place.setdefault(part, {})
    place[last] = value
    return values


def pod_of(workload: dict) -> dict:
    return workload["spec"]["template"]["spec"]


def assert_each_selector_finds_one_workload(objects) -> None:
    def selected(selector: dict, kinds: tuple[str, ...]) -> list[str]:
        found = {name: one["spec"].get("template", one) for (kind, name), one in objects.items() if kind in kinds}
        return [name for name, one in found.items() if selector.items() <= one["metadata"]["labels"].items()]

    for (kind, name), one in objects.items():
        if kind in ("Service", "Deployment", "PodDisruptionBudget", "ServiceMonitor"):
            selector = one["spec"]["selector"]
            among = ("Service",) if kind == "ServiceMonitor" else ("Deployment", "Job")
            assert selected(selector.get("matchLabels", selector), among) == [name]
