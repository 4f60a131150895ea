"""Reads an application's jobs from its source without running it, because the caller may have the privileges of the
database's owner. Values that are known only at run time are `UNKNOWN`.
"""

import ast
import os
import sys
import warnings
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum
from importlib.machinery import ModuleSpec, PathFinder
from importlib.util import resolve_name
from pathlib import Path
from typing import Any, Final, NamedTuple

from sinks.basics.patterns import matches
from sinks.local.options import LocalOptions

DECORATORS: Final = frozenset({"relay.jobs.job", "relay.job"})
SKIPPED_PACKAGES: Final = frozenset({*sys.stdlib_module_names, "relay", "sinks"})
"""The top-level packages that are not read."""

Function = ast.FunctionDef | ast.AsyncFunctionDef


class Unknown(Enum):
    """The type of `UNKNOWN`."""

    UNKNOWN = "unknown"


UNKNOWN: Final = Unknown.UNKNOWN


class SourceJob(NamedTuple):
    """A function with `@job`, as its source shows it."""

    kind: str
    function: str
    """The function's `module:name`."""
    parameters: tuple[str, ...]
    required: tuple[str, ...]
    takes_any: bool
    """True if the function has `**kwargs`, or another decorator that may change its parameters."""
    declared: Mapping[str, Any]
    """The decorator's keyword arguments that are not None. A value that is not a literal is `UNKNOWN`."""

    @property
    def queue(self) -> str | Unknown | None:
        queue: str | Unknown | None = self.declared.get("queue")
        return queue


class SinkSource(NamedTuple):
    """The jobs in the modules of one sink."""

    jobs: Mapping[str, SourceJob]
    """The jobs by kind."""
    opaque: frozenset[str]
    """The modules that may have undetected jobs, because their source is missing or they create jobs dynamically."""


@dataclass(slots=True)
class _Module:
    jobs: dict[str, SourceJob] = field(default_factory=dict)
    """The jobs that the module defines, by function name."""
    imports: list[tuple[str, str | None, str]] = field(default_factory=list)
    """The module, the name and the alias of each import. The name is None for a whole module."""
    is_opaque: bool = False


class SourceReader:
    """Parses each module once."""

    def __init__(self) -> None:
        self._modules: dict[str, _Module] = {}

    def sink(self, options: LocalOptions) -> SinkSource:
        """Return the jobs of the sink's key `jobs`, with those that its modules import by name."""
        jobs = {job.kind: job for name in options.jobs for job in self.jobs_in(name)}
        return SinkSource(jobs, frozenset(filter(self._is_opaque, options.jobs)))

    def named(self, reference: str) -> Iterator[SourceJob]:
        """Yield the job that a `module:function` refers to, or nothing if the function is not a job."""
        module, _, name = reference.partition(":")
        return self.jobs_in(module, name)

    def jobs_in(self, module: str, job_name: str = "*", importers: frozenset[str] = frozenset()) -> Iterator[SourceJob]:
        """Yield the job that a module defines or imports as `job_name`. "*" yields all of the module's jobs."""
        if module in importers:
            return
        module_info = self._module(module)
        yield from (job for name, job in module_info.jobs.items() if job_name in ("*", name))
        # Do not follow star imports inside libraries. They lead to many modules, and rarely to a job.
        follows_stars = not importers or any(_package(module) == _package(importer) for importer in importers)
        for origin, name, alias in module_info.imports:
            if name == "*" and follows_stars:
                yield from self.jobs_in(origin, job_name, importers | {module})
            elif name not in (None, "*") and job_name in ("*", alias):
                yield from self.jobs_in(origin, str(name), importers | {module})

    def _is_opaque(self, module: str) -> bool:
        # An imported module may define a custom decorator that wraps `@job`.
        module_info = self._module(module)
        return module_info.is_opaque or any(self._module(origin).is_opaque for origin, _, _ in module_info.imports)

    def _module(self, name: str) -> _Module:
        if name not in self._modules:
            self._modules[name] = _Module() if _package(name) in SKIPPED_PACKAGES else _read_module(name)
        return self._modules[name]


def read_jobs(options: LocalOptions) -> SinkSource:
    """Return the jobs in a sink's modules."""
    return SourceReader().sink(options)


def find_job(options: LocalOptions, kind: str) -> SourceJob | Unknown | None:
    """Return the job that a sink runs for a kind. Return None if it certainly has neither a job nor a handler."""
    if kind in options.handlers:
        return UNKNOWN
    source = read_jobs(options)
    may_exist = source.opaque or any(matches(pattern, kind) for pattern in options.handlers)
    return source.jobs.get(kind) or (UNKNOWN if may_exist else None)


def find_module(module: str) -> ModuleSpec | None:
    """Find a module as `importlib.util.find_spec` does, but without importing its packages."""
    top_package, *submodules = module.split(".")
    specs = (
        PathFinder.find_spec(top_package, [os.getcwd(), *sys.path]),
        *(finder.find_spec(top_package, None) for finder in sys.meta_path),
    )
    spec = next(filter(None, specs), None)
    for name in submodules:
        locations = spec.submodule_search_locations if spec else None
        folders: Sequence[str] = list(locations or ())
        spec = PathFinder.find_spec(name, folders) if folders else None
    return spec


def parse(file: Path) -> ast.Module | None:
    """Return a file's syntax tree; None if it cannot be read."""
    try:
        with warnings.catch_warnings(action="ignore"):
            return ast.parse(file.read_bytes())
    except SyntaxError, ValueError, OSError, RecursionError:
        return None


def _package(module: str) -> str:
    return module.partition(".")[0]


def _read_module(name: str) -> _Module:
    if (spec := find_module(name)) is None:
        return _Module(is_opaque=True)
    if spec.origin is None:  # A namespace package has no code.
        return _Module()
    tree = parse(Path(spec.origin)) if spec.origin.endswith(".py") else None
    if tree is None:
        return _Module(is_opaque=True)
    return _ModuleParser(name, name if spec.submodule_search_locations else name.rpartition(".")[0]).read(tree)


class _ModuleParser:
    """Finds the imports and the jobs in one module's syntax tree."""

    def __init__(self, name: str, package: str) -> None:
        self._name = name
        self._package = package
        self._module = _Module()
        self._origins: dict[str, str] = {}
        """The fully qualified name of each imported name."""
        self._constants: dict[str, Any] = {}

    def read(self, tree: ast.Module) -> _Module:
        job_count = 0
        for node in _top_level(tree):
            if isinstance(node, ast.Import | ast.ImportFrom):
                self._note_import(node)
            elif isinstance(node, ast.Assign | ast.AnnAssign) and node.value is not None:
                for target in node.targets if isinstance(node, ast.Assign) else [node.target]:
                    if isinstance(target, ast.Name):
                        is_first = target.id not in self._constants
                        self._constants[target.id] = self._literal_value(node.value) if is_first else UNKNOWN
            elif isinstance(node, Function):
                job = self._parse_job(node)
                if job is not None:
                    self._module.jobs[node.name] = job
                    job_count += 1
        if any(_package(origin) == "relay" for origin in self._origins.values()):
            self._module.is_opaque |= sum(map(self._is_decorator, ast.walk(tree))) > job_count
        return self._module

    def _note_import(self, node: ast.Import | ast.ImportFrom) -> None:
        for alias in node.names:
            if isinstance(node, ast.Import):
                self._origins[alias.asname or _package(alias.name)] = (
                    alias.name if alias.asname else _package(alias.name)
                )
                self._module.imports.append((alias.name, None, alias.name))
                continue
            try:
                origin = resolve_name("." * node.level + (node.module or ""), self._package)
            except ImportError:
                self._module.is_opaque = True
                continue
            name = "job" if (origin, alias.name) == ("relay.jobs", "*") else alias.name
            self._origins[alias.asname or name] = f"{origin}.{name}"
            self._module.imports.append((origin, name, alias.asname or name))
            if _package(origin) == _package(self._name) and find_module(f"{origin}.{name}"):
                self._module.imports.append((f"{origin}.{name}", None, name))

    def _is_decorator(self, node: ast.AST) -> bool:
        names = []
        while isinstance(node, ast.Attribute):
            names.append(node.attr)
            node = node.value
        return isinstance(node, ast.Name) and ".".join([self._origins.get(node.id, ""), *names[::-1]]) in DECORATORS

    def _parse_job(self, function: Function) -> SourceJob | None:
        """Return the job that a function defines, or None if it is not a job or its kind cannot be determined."""
        decorator = next(iter(function.decorator_list), None)
        if decorator is None:
            return None
        if not self._is_decorator(decorator.func if isinstance(decorator, ast.Call) else decorator):
            return None
        keywords = decorator.keywords if isinstance(decorator, ast.Call) else []
        declared = {
            str(keyword.arg): value for keyword in keywords if (value := self._literal_value(keyword.value)) is not None
        }
        kind = declared.pop("kind", None) or function.name
        if not isinstance(kind, str) or any(keyword.arg is None for keyword in keywords):
            return None
        arguments = function.args
        is_wrapped = len(function.decorator_list) > 1
        required = arguments.args[: len(arguments.args) - len(arguments.defaults)]
        required += [
            parameter
            for parameter, default in zip(arguments.kwonlyargs, arguments.kw_defaults, strict=True)
            if default is None
        ]
        names = tuple(parameter.arg for parameter in (*arguments.args, *arguments.kwonlyargs))
        required_names = () if is_wrapped else tuple(parameter.arg for parameter in required)
        takes_any = is_wrapped or arguments.kwarg is not None
        return SourceJob(kind, f"{self._name}:{function.name}", names, required_names, takes_any, declared)

    def _literal_value(self, node: ast.expr) -> Any:
        if isinstance(node, ast.Name):
            return self._constants.get(node.id, UNKNOWN)
        try:
            return ast.literal_eval(node)
        except ValueError, TypeError, RecursionError:
            return UNKNOWN


def _top_level(node: ast.AST) -> Iterator[ast.AST]:
    """Yield the statements that run in a module's own scope, in their order."""
    for child in ast.iter_child_nodes(node):
        if isinstance(child, ast.stmt | ast.ExceptHandler):
            yield child
            if not isinstance(child, Function | ast.ClassDef):
                yield from _top_level(child)
