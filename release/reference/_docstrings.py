"""The source code's docstrings. Python keeps none for attributes, so griffe reads them from the files."""

import re
from functools import cache
from typing import Any, Final

import griffe

from release.reference import ROOT

PAGE: Final = re.compile(r"\bdocs/(([\w/-]+)\.md(?:#[\w-]+)?)")
"""A page of the manual, as a docstring names it."""


@cache
def _modules() -> griffe.ModulesCollection:
    loader = griffe.GriffeLoader(search_paths=[ROOT], allow_inspection=False)
    for package in ("relay", "sinks"):
        loader.load(package, try_relative_path=False)
    return loader.modules_collection


def definition(path: str) -> Any:
    """Return griffe's object for a dotted name, such as `relay.publish`."""
    found = _modules()[path]
    return found.final_target if found.is_alias else found


def linked(text: str) -> str:
    """Turn the pages that a docstring names into links from a page of the reference."""
    return PAGE.sub(r"[\2](../\1)", text)
