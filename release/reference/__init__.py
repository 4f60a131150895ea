"""The files that are generated from the code. `make reference` writes them.

Each generator is a module of this package. Its function `files` returns the text of each of its files, by the path
from the repository's root.
"""

import importlib
import pkgutil
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Final

ROOT: Final = Path(__file__).parents[2]
GENERATORS: Final = [module.name for module in pkgutil.iter_modules(__path__) if not module.name.startswith("_")]


def generate(generator: str) -> dict[str, str]:
    """Return the text of each file of a generator, by its path."""
    files: dict[str, str] = importlib.import_module(f"{__name__}.{generator}").files()
    return files


def page(title: str, source: str, blocks: Iterable[str]) -> str:
    """Return a Markdown page, whose last line says that it is generated from `source`."""
    notice = f"*`make reference` generates this page from {source}.*"
    return "\n\n".join([f"# {title}", *(block.strip() for block in blocks if block), notice]) + "\n"


def table(header: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    """Return a Markdown table. A cell may have line breaks and `|`."""
    lines = [header, ["---"] * len(header), *rows]
    return "\n".join(f"| {' | '.join(map(_cell, line))} |" for line in lines)


def _cell(text: str) -> str:
    return " ".join(text.split()).replace("|", "\\|")
