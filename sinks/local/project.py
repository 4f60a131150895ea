"""Searches the source in the current folder for jobs and `using(…)` calls, without running any of it."""

import ast
import os
from collections import deque
from collections.abc import Collection, Iterator
from contextlib import suppress
from itertools import islice
from pathlib import Path
from typing import Final, NamedTuple

from sinks.local.source import SKIPPED_PACKAGES, SourceJob, SourceReader, parse

MAX_FILES: Final = 5000
"""The maximum number of modules to search. The current folder could be huge, such as a user's home."""
TEST_PREFIXES: Final = ("test_", "tests", "conftest")
"""Modules and packages whose names have these prefixes are skipped."""


class Project(NamedTuple):
    """The jobs and job options found in the current folder."""

    jobs: Collection[SourceJob] = ()
    """The jobs of all modules, including the modules that no sink lists."""
    used_options: Collection[tuple[str, str]] = ()
    """The names of the function and of the option, for each call such as `send_receipt.using(key=…)`."""


def read_project(reader: SourceReader, sink_modules: Collection[str]) -> Project:
    """Search the current folder. `sink_modules` has the modules that the sinks name."""
    jobs: dict[str, SourceJob] = {}
    used_options: set[tuple[str, str]] = set()
    for module, file in islice(_modules(sink_modules), MAX_FILES):
        with suppress(OSError):
            text = file.read_bytes()
            if b"relay" in text and b"job" in text:
                jobs |= {job.function: job for job in reader.jobs_in(module)}
            tree = parse(file) if b".using(" in text else None
            if tree is not None:
                used_options.update(_used_options(tree))
    return Project(jobs.values(), used_options)


def _modules(sink_modules: Collection[str]) -> Iterator[tuple[str, Path]]:
    """Yield each module's name and file, the shallow ones first. A folder without modules ends the search there."""
    packages = deque([""])
    while packages:
        package = packages.popleft()
        try:
            entries = sorted(os.scandir(package.replace(".", "/") or "."), key=lambda entry: entry.name)
        except OSError:
            continue
        has_modules = any(entry.name.endswith(".py") for entry in entries)
        if not has_modules and not any(name.startswith(package) for name in sink_modules):
            continue
        for entry in entries:
            name = entry.name.removesuffix(".py")
            if not name.isidentifier() or name.startswith(TEST_PREFIXES) or package + name in SKIPPED_PACKAGES:
                continue
            if entry.is_dir(follow_symlinks=False):
                packages.append(f"{package}{name}.")
            elif name != entry.name and entry.is_file():
                yield (package + name).removesuffix(".__init__"), Path(entry.path)


def _used_options(tree: ast.Module) -> Iterator[tuple[str, str]]:
    for node in ast.walk(tree):
        match node:
            case ast.Call(ast.Attribute(ast.Name(name) | ast.Attribute(attr=name), "using"), keywords=keywords):
                yield from (
                    (name, keyword.arg) for keyword in keywords if keyword.arg and ast.unparse(keyword.value) != "None"
                )
            case _:
                pass
