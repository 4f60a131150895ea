"""The command `helm` with our chart."""

from __future__ import annotations

import subprocess
import tempfile
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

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
