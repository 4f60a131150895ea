"""The settings in effect, for `relay config show`: each key, its masked value and its origin."""

from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any, NamedTuple

from relay.config.env import SECTIONS
from relay.config.key_paths import KeyPath, spell
from relay.config.load import load
from relay.config.masking import MASK, mask_value
from relay.config.settings import Settings
from relay.config.sources import Sources, setting_names

_JSON_TYPES = (str, int, float, dict, list, tuple, type(None))


class Effective(NamedTuple):
    """One setting in effect: its dotted key, its value with secrets masked, and its origin.

    `origin` is `default`, `file NAME` or `environment NAME`.
    """

    key: str
    value: Any
    origin: str


def load_effective(config: Path | None, env: Mapping[str, str]) -> list[Effective]:
    """Load the configuration from the file `config` and from `env`, and return every setting, including defaults.

    Secrets are masked.

    Raises:
        ConfigError: the configuration has problems; see `relay.config.load.load`.
    """
    settings = load(config, env)
    sources = settings.sources
    return [
        Effective(spell(path), _display_value(sources, path, value), sources.origin(path))
        for path, value in _leaves(_dump(settings), ())
    ]


def effective_of_sink(settings: Settings, name: str) -> list[Effective]:
    """Return the settings of the sink `name` with secrets masked, by their keys within `[sinks.NAME]`.

    For a sink in `settings.broken`, only the explicit settings are returned. For an unknown sink, the list is empty.
    """
    sources = settings.sources
    root = ("sinks", name)
    table = _dump(settings)["sinks"].get(name)
    if not table and name in settings.broken:
        table = sources.shown(root)
    leaves = _leaves(table, root) if isinstance(table, dict) and table else ()
    return [
        Effective(spell(path[2:]), _display_value(sources, path, value), sources.origin(path)) for path, value in leaves
    ]


def _dump(settings: Settings) -> dict[str, Any]:
    sections = settings.model_dump(by_alias=True)
    for table in [*sections["sinks"].values(), *sections["adopt"].values()]:
        table |= table.pop("options")
    sections["cutover"] = {
        name: adoption.cutover.model_dump() for name, adoption in settings.adopt.items() if adoption.cutover is not None
    }
    keys = ("service", *SECTIONS) if settings.service else SECTIONS
    return {key: sections[key] for key in keys}


def _leaves(value: Any, path: KeyPath) -> Iterator[tuple[KeyPath, Any]]:
    """Yield the path and value of each setting in `value`, which lies at `path`.

    A list counts as one setting, except `routes` and `watchdog.rules`, whose items are tables.
    """
    if isinstance(value, dict) and (value or len(path) < 2):
        for key, child in value.items():
            yield from _leaves(child, (*path, key))
    elif path in (("routes",), ("watchdog", "rules")):
        for index, child in enumerate(value):
            yield from _leaves(child, (*path, index))
    else:
        yield path, value


def _display_value(sources: Sources, path: KeyPath, value: Any) -> Any:
    raw_value = sources.shown(path)
    if MASK in str(raw_value):
        return raw_value
    # A sink's options may hold its own objects, such as a template. Their `str` is the text that was configured.
    json_value = value if isinstance(value, _JSON_TYPES) else str(value)
    return mask_value(setting_names(path), json_value)
