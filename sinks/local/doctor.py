"""The doctor's check of a local sink. It reads the application's source but never runs it, because the doctor may have
the privileges of the database's owner.
"""

import os
import sys
from collections.abc import Iterator
from difflib import get_close_matches
from importlib.util import decode_source
from pathlib import Path
from symtable import symtable
from typing import Final

from sinks.doctor import NOT_CHECKED, BuiltInKind, Finding
from sinks.local.handlers import NO_JOBS
from sinks.local.options import LocalOptions
from sinks.local.source import find_module

HANDLER_NOT_FOUND: Final = BuiltInKind.on_page(
    "messages",
    "handler_not_found",
    "problem",
    "A relay that cannot import one of a sink's functions runs none of its jobs.",
    "Correct the name in the configuration, or the module.",
    when="A module or function that the sink names is missing, or the module has a syntax error.",
    check="Run the doctor in the folder and the Python environment in which the relay runs.",
)


def examine(options: LocalOptions) -> Iterator[Finding]:
    """Yield a finding for each module or function of the options that cannot be found."""
    for reference in dict.fromkeys([*options.jobs, *options.handlers.values(), *options.hooks().values()]):
        yield from _examine(reference)


def _examine(reference: str) -> Iterator[Finding]:
    module, _, function = reference.partition(":")
    name = function.partition(".")[0]

    def not_found(text: str) -> Finding:
        return HANDLER_NOT_FOUND.found(f"{reference}: {text}")

    if (spec := find_module(module)) is None:
        if module not in sys.modules:
            yield not_found(f"there is no module {module} in {os.getcwd()} or on Python's path")
        return
    file = spec.origin or ""
    if not file.endswith(".py"):
        return
    try:
        source = decode_source(Path(file).read_bytes())
        names = list(symtable(source, file, "exec").get_identifiers())
    except (SyntaxError, ValueError, OSError) as error:
        yield not_found(f"{type(error).__name__}: {error}")
        return
    if not name and "import" not in source:
        yield not_found(NO_JOBS)
    elif name and name not in names and any(marker in source for marker in ("import *", "__getattr__", "globals()")):
        yield NOT_CHECKED.found(f"{reference}: {file} gets some of its names only when it runs")
    elif name and name not in names:
        suggestion = "".join(f' (the nearest is "{match}")' for match in get_close_matches(name, names, 1))
        yield not_found(f"{file} defines no {name}{suggestion}")
