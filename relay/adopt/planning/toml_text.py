"""Writes sections of `relay.toml`."""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from typing import Any

from relay.runtime.terminal import one_line


def section(name: str, keys: Mapping[str, Any], comments: Mapping[str, str] = {}) -> str:
    """Return the section `[name]` with these keys, and a comment after each key that has one."""
    lines = [
        f"{_key(key)} = {toml_value(value)}" + (f"  # {one_line(comments[key])}" if key in comments else "")
        for key, value in keys.items()
    ]
    return "".join(f"{line}\n" for line in [f"[{name}]", *lines])


def _key(key: str) -> str:
    return key if re.fullmatch(r"[A-Za-z0-9_-]+", key) else toml_value(key)


def toml_value(value: Any) -> str:
    if isinstance(value, Mapping):
        return f"{{ {', '.join(f'{_key(key)} = {toml_value(element)}' for key, element in value.items())} }}"
    if isinstance(value, list | tuple):
        return f"[{', '.join(map(toml_value, value))}]"
    # JSON writes strings, numbers and booleans as TOML does.
    return json.dumps(value, ensure_ascii=False)


def escaped(value: Any) -> Any:
    """Escape `${` in all strings of `value`, so that the configuration loader does not expand it."""
    if isinstance(value, Mapping):
        return {key: escaped(element) for key, element in value.items()}
    if isinstance(value, list):
        return [escaped(element) for element in value]
    return value.replace("${", "$${") if isinstance(value, str) else value
