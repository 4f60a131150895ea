"""Keeps moved names importable from the modules that had them in earlier releases."""

from __future__ import annotations

import pkgutil
import warnings
from collections.abc import Callable, Mapping
from typing import Any


def moved(module: str, new_locations: Mapping[str, str]) -> Callable[[str], Any]:
    """Return a module `__getattr__` that imports a moved name on first use, with a `DeprecationWarning`.

    Args:
        module: the name of the module that gets the `__getattr__`.
        new_locations: the new location of each former name, as `module:name`.
    """

    def find(name: str) -> Any:
        if name not in new_locations:
            raise AttributeError(f"module {module!r} has no attribute {name!r}")
        new_name = new_locations[name].replace(":", ".")
        warnings.warn(f"{module}.{name} is deprecated: use {new_name}", DeprecationWarning, stacklevel=2)
        return pkgutil.resolve_name(new_locations[name])

    return find
