"""Chooses the settings of a new sink, and applies `--set` to a job library's migration."""

from collections.abc import Mapping
from copy import deepcopy
from typing import Any

from relay.adopt.bridge.draft import SINK_PREFIX
from relay.config.registry import load_library
from relay.errors import UsageError


def sink_for_library(library: str, new_sink: Mapping[str, Any]) -> dict[str, Any]:
    """Return the settings of a new sink, with those that keep the library's retries."""
    suggested_sink = load_library(library).suggested_sink
    if suggested_sink["type"] == new_sink["type"]:
        return {**suggested_sink, "url": new_sink["url"]} if "url" in new_sink else {**suggested_sink, **new_sink}
    return dict(new_sink)


def with_answers(
    keys: Mapping[str, Any], sink: Mapping[str, Any], answers: Mapping[str, Any]
) -> tuple[dict[str, Any], dict[str, Any]]:
    """Return the settings of an adoption and of its own sink, with the values of --set."""
    new_keys = dict(keys)
    new_sink = deepcopy(dict(sink))
    for setting, value in answers.items():
        target = new_keys
        name = setting
        if setting.startswith(SINK_PREFIX):
            if not sink:
                raise UsageError(f"{setting}: other messages may use this sink, so edit its section in the file")
            name, _, option = setting.removeprefix(SINK_PREFIX).partition(".")
            target = new_sink
            if option:
                target = new_sink.setdefault(name, {})
                name = option
        target[name] = value
        if value == "":
            del target[name]
    return new_keys, new_sink
