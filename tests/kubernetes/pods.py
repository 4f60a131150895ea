"""A pod's container outside Kubernetes: its arguments, variables and files, and a command line that runs it."""

from __future__ import annotations

import os
import re
import sys
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from tests.servers.docker import Engine

LookUp = Callable[[str, str], Mapping[str, str]]
"""Gives the data of a ConfigMap or Secret, by its kind and name."""


@dataclass(frozen=True)
class Container:
    """The first container of a pod, with what its specification refers to."""

    pod: Mapping[str, Any]
    args: list[str]
    env: dict[str, str]
    mounts: dict[str, Path]
    """Path in the container → file or folder on this machine."""

    @property
    def spec(self) -> Mapping[str, Any]:
        return self.pod["containers"][0]


def prepare(pod: Mapping[str, Any], look_up: LookUp, fields: Mapping[str, str], folder: Path) -> Container:
    """Resolve the variables of a pod's `spec`, and write its volumes into a folder.

    Args:
        fields: the values of `fieldRef`, such as `status.podIP`.
    """
    container = pod["containers"][0]
    assert not {"command", "lifecycle"} & {*container}
    assert "initContainers" not in pod
    env: dict[str, str] = {}
    for source in container.get("envFrom", ()):
        env |= look_up("Secret", source["secretRef"]["name"])
    for variable in container["env"]:
        match variable:
            case {"valueFrom": {"fieldRef": {"fieldPath": path}}}:
                env[variable["name"]] = fields[path]
            case {"valueFrom": {"secretKeyRef": {"name": name, "key": key}}}:
                env[variable["name"]] = look_up("Secret", name)[key]
            case _:
                env[variable["name"]] = _expand(variable["value"], env)
    for volume in pod["volumes"]:
        files, mode = _files(volume, look_up)
        (folder / volume["name"]).mkdir(parents=True)
        if "emptyDir" in volume:
            (folder / volume["name"]).chmod(0o777)
        for name, text in files.items():
            file = folder / volume["name"] / name
            file.write_text(text, encoding="utf-8")
            if os.geteuid() == 0:  # Nobody else can give a file to the pod's group.
                os.chown(file, 0, pod["securityContext"].get("fsGroup", 0))
                file.chmod(mode)
    mounts = {one["mountPath"]: folder / one["name"] / one.get("subPath", "") for one in container["volumeMounts"]}
    return Container(pod, [_expand(argument, env) for argument in container["args"]], env, mounts)


def _expand(text: str, env: Mapping[str, str]) -> str:
    """As Kubernetes does: `$(NAME)` is a variable if there is one, and `$$` is `$`."""
    return re.sub(r"\$\$|\$\((\w+)\)", lambda found: env.get(found[1], found[0]) if found[1] else "$", text)


def _files(volume: Mapping[str, Any], look_up: LookUp) -> tuple[Mapping[str, str], int]:
    """A volume's files by name, and their mode."""
    match volume:
        case {"configMap": source}:
            files = look_up("ConfigMap", source["name"])
        case {"secret": source}:
            files = look_up("Secret", source["secretName"])
        case {"projected": source}:
            secrets = [one["secret"] for one in source["sources"]]
            files = {
                item["path"]: look_up("Secret", one["name"])[item["key"]] for one in secrets for item in one["items"]
            }
        case _:
            source, files = volume["emptyDir"], {}
    return files, source.get("defaultMode", 0o644)


class Processes:
    """Runs a container as a process of this environment's `relay`. References to mounted files get their real paths."""

    def command(self, name: str, container: Container) -> tuple[list[str], dict[str, str]]:
        """The arguments and the whole environment of a process that stands for the container."""

        def moved(text: str) -> str:
            folders = r"(?<=\$\{file:)[^}]+(?=/)"
            return re.sub(folders, lambda found: str(container.mounts.get(found[0], found[0])), text)

        env = {variable: moved(value) for variable, value in container.env.items()}
        config = container.mounts[env["RELAY_CONFIG"]]
        config.write_text(moved(config.read_text(encoding="utf-8")), encoding="utf-8")
        return [str(Path(sys.executable).with_name("relay")), *container.args], {**env, "RELAY_CONFIG": str(config)}

    def remove(self, name: str) -> None:
        """Remove what outlives the process."""


@dataclass(frozen=True)
class Containers:
    """Runs a container in Docker, with its image, security context and memory limit, on this machine's network."""

    docker: Engine

    def command(self, name: str, container: Container) -> tuple[list[str], dict[str, str]]:
        """As for `Processes`. Docker's client forwards SIGTERM, and ends with the container's exit code."""
        pod, own = container.pod["securityContext"], container.spec["securityContext"]
        assert pod["seccompProfile"] == {"type": "RuntimeDefault"}
        modes = {one["mountPath"]: "ro" if one.get("readOnly") else "rw" for one in container.spec["volumeMounts"]}
        options = [
            f"--name={name}",
            "--network=host",
            "--no-healthcheck",
            "--pull=never",
            f"--user={pod['runAsUser']}:{pod['runAsGroup']}",
            f"--group-add={pod['fsGroup']}",
            f"--read-only={own['readOnlyRootFilesystem']}",
            f"--security-opt=no-new-privileges={not own['allowPrivilegeEscalation']}",
            f"--memory={container.spec['resources']['limits']['memory']}B",
            *(f"--cap-drop={capability}" for capability in own["capabilities"]["drop"]),
            *(f"--env={variable}={value}" for variable, value in container.env.items()),
            *(f"--volume={here}:{inside}:{modes[inside]}" for inside, here in container.mounts.items()),
        ]
        argv = [*self.docker.command, "run", *options, container.spec["image"], *container.args]
        return argv, {**os.environ, **self.docker.environment}

    def remove(self, name: str) -> None:
        self.docker.run("rm", "--force", name)
