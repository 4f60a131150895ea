"""Writes sections of `relay.toml`."""

from collections.abc import Mapping
from typing import Any

import tomlkit
from tomlkit.items import Item

from relay.errors import UsageError
from relay.runtime.terminal import one_line


def section(name: str, keys: Mapping[str, Any], comments: Mapping[str, str] = {}) -> str:
    """Return the section `[name]` with these keys, and a comment after each key that has one."""
    return f"[{name}]\n{settings_text(keys, comments)}"


def settings_text(keys: Mapping[str, Any], comments: Mapping[str, str] = {}) -> str:
    body = tomlkit.document()
    for key, value in keys.items():
        item = toml_item(value)
        if key in comments:
            item.comment(f"# {one_line(comments[key])}")
            item.trivia.comment_ws = "  "
        body.add(key, item)
    return body.as_string()


def toml_item(value: Any) -> Item:
    """Return a value as an item on one line. By itself, tomlkit would give each table a section."""
    if value is None:  # An answer may be given as JSON.
        raise UsageError("expected a value for the setting, got null, which TOML does not have")
    if isinstance(value, Mapping):
        table = tomlkit.inline_table()
        table.append(None, tomlkit.ws(" "))
        table.update({key: toml_item(element) for key, element in value.items()})
        return table.append(None, tomlkit.ws(" "))
    if isinstance(value, list | tuple):
        array = tomlkit.array()
        array.extend(map(toml_item, value))
        return array
    item: Item = tomlkit.item(value)
    return item


def toml_value(value: Any) -> str:
    return toml_item(value).as_string()


def escaped(value: Any) -> Any:
    """Escape `${` in all strings of `value`, so that the configuration loader does not expand it."""
    if isinstance(value, Mapping):
        return {key: escaped(element) for key, element in value.items()}
    if isinstance(value, list):
        return [escaped(element) for element in value]
    return value.replace("${", "$${") if isinstance(value, str) else value
