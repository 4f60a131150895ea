"""Reads the files to which test sinks and handlers append one JSON object per line."""

import json
from contextlib import suppress


def read_json_lines(file):
    """Return the completely written objects, oldest first. The file may be missing, or still growing."""
    return [_parse(line) for line in file.read_text().split("\n")[:-1]] if file.exists() else []


def _parse(line):
    # SIGKILL can end a write at a page boundary. The next writer's object then follows the fragment on the same line.
    start = 0
    while start >= 0:
        with suppress(json.JSONDecodeError):
            return json.loads(line[start:])
        start = line.find("{", start + 1)
    raise ValueError(f"no JSON object ends this line: {line}")
