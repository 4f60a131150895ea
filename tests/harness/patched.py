"""A copy of the product with changes, for tests that must fail on it."""

import shutil
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

ROOT = Path(__file__).parents[2]
TREE = ("relay", "sinks", "sql")


@contextmanager
def patched(changes):
    """The folder of the copy.

    Each of `changes` is a file, a text in it, its replacement, and how often the text occurs if not once.

    Raises:
        ValueError: a change does not fit the product any more.
    """
    with TemporaryDirectory(prefix="relay-test-patched-") as folder:
        copy = Path(folder)
        for part in TREE:
            shutil.copytree(ROOT / part, copy / part, ignore=shutil.ignore_patterns("__pycache__"))
        for file, old, new, *times in changes:
            text = (copy / file).read_text(encoding="utf-8")
            if text.count(old) != (times[0] if times else 1):
                raise ValueError(f"{file} has {text.count(old)} times: {old!r}")
            (copy / file).write_text(text.replace(old, new), encoding="utf-8")
        yield copy
