"""Evaluates string annotations, even if their names are imported only under `TYPE_CHECKING`."""

from __future__ import annotations

import ast
import builtins
import inspect
import sys
from annotationlib import Format
from collections import ChainMap
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from functools import lru_cache, partial
from typing import Any, get_origin

from sinks.local.arguments.codecs import UnreadableAnnotation

# Reading annotations evaluates them, which by default fails for a name that is not defined yet.
signature_of = partial(inspect.signature, annotation_format=Format.FORWARDREF)
annotations_of = partial(inspect.get_annotations, format=Format.FORWARDREF)


@dataclass(frozen=True)
class Scope:
    """The names that an annotation may use."""

    module: dict[str, Any]
    local_names: Mapping[str, Any] = field(default_factory=dict)
    """The names of an enclosing function or class."""
    variables: Mapping[Any, Any] = field(default_factory=dict)
    """The codec of each type variable of a generic class."""
    codecs_by_class: dict[type, Any] = field(default_factory=dict)
    """A cache of codecs by class, so that a recursive class reuses its own codec."""

    def evaluate(self, text: str) -> Any:
        """Evaluate a string annotation from the application's source. Raises `UnreadableAnnotation`."""
        try:
            return eval(text, {}, self)  # type: ignore[arg-type]  # noqa: S307 - as `typing.get_type_hints` does
        except Exception as error:  # noqa: BLE001 - it may have run an import
            problem = f"its annotation {text} raises {type(error).__name__}: import its names at the top of the module"
            raise UnreadableAnnotation(problem, is_other_version=True) from None

    def __getitem__(self, name: str) -> Any:
        for names in (self.local_names, self.module, vars(builtins)):
            if name in names:
                return names[name]
        # Run only the statements that define this name. The others may be slow, or may fail at run time.
        namespace: dict[str, Any] = {}
        for statement in _type_checking_definitions(self.module["__name__"]).get(name, ()):
            code = compile(ast.Module([statement], []), "<annotation>", "exec")
            exec(code, dict(self.module), ChainMap(namespace, self))  # type: ignore[arg-type]  # noqa: S102
        return namespace[name]


def local_types(function: Any) -> dict[str, Any]:
    """Return the local types of the running function that defines `function`. Tests often define jobs this way."""
    outer_name, is_nested, _ = getattr(function, "__qualname__", "").rpartition(".<locals>.")
    frame = inspect.currentframe() if is_nested else None
    while frame is not None and frame.f_code.co_qualname != outer_name:
        frame = frame.f_back
    variables = {} if frame is None else frame.f_locals
    # `isinstance` would evaluate lazy objects.
    return {name: value for name, value in variables.items() if issubclass(type(value), type) or _is_alias(value)}


def _is_alias(value: Any) -> bool:
    return type(value).__module__ in ("typing", "types") and (
        hasattr(value, "__supertype__") or bool(get_origin(value))
    )


@lru_cache(256)
def _type_checking_definitions(module: str) -> dict[str, list[ast.stmt]]:
    """Return the imports and aliases under a module's `if TYPE_CHECKING`, by the name that they define."""
    definitions: dict[str, list[ast.stmt]] = {}
    for block in ast.walk(ast.parse(inspect.getsource(sys.modules[module]))):
        if isinstance(block, ast.If) and ast.unparse(block.test).endswith("TYPE_CHECKING"):
            for name, definition in (pair for statement in block.body for pair in _definitions(statement)):
                definitions.setdefault(name, []).append(ast.fix_missing_locations(definition))
    return definitions


def _definitions(statement: ast.stmt) -> Iterator[tuple[str, ast.stmt]]:
    match statement:
        case ast.Import():
            for alias in statement.names:
                yield alias.asname or alias.name.partition(".")[0], ast.Import([alias])
        case ast.ImportFrom():
            for alias in statement.names:
                yield alias.asname or alias.name, ast.ImportFrom(statement.module, [alias], statement.level)
        case ast.Assign([ast.Name(name)], value) | ast.AnnAssign(ast.Name(name), _, ast.expr() as value):
            yield name, ast.Assign([ast.Name(name, ast.Store())], value)
        case _:
            pass
