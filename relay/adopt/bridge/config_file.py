"""Adds a bridge to the text of `relay.toml`, or changes one, and keeps the rest of the file as it is."""

import fcntl
import os
import re
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path
from tempfile import NamedTemporaryFile
from typing import Any, Final

import tomlkit
from tomlkit.items import InlineTable, Table

from relay.adopt.bridge.draft import BridgeDraft
from relay.adopt.bridge.facts import FACTS, fact_of
from relay.adopt.planning.drafts.drafting import KEY_ORDER
from relay.adopt.planning.toml_text import escaped, section, settings_text, toml_item, toml_value
from relay.config.key_paths import MISSING, find
from relay.config.load import load_base
from relay.config.masking import mask_value
from relay.config.settings import BaseSettings
from relay.config.sources import MAX_FILE_MIB, Sources
from relay.config.text import BadText, parse_toml, read_text, rewrite_text
from relay.errors import ConfigError, UsageError

GATES: Final = {"verified": "1d", "quiet": "0s", "lag": "1m", "deployed": False}
GATE_COMMENTS: Final = {"verified": "The waiting period at 100%.", "quiet": "The application may keep enqueuing."}
_GENERAL_SETTINGS: Final = ("library", "schema", "table", "sink", "native_workers", "takeover_wait")
_OPENING_COMMENT: Final = re.compile(r"(#.*\n)+\n|#:schema.*\n")
"""A comment that a blank line sets apart from the first section, or an editor's directive, which must stay first."""


class ConfigFile:
    """The configuration file as the command found it. With `overwrite`, its contents are disregarded."""

    def __init__(self, path: Path, database_url: str | None, *, overwrite: bool) -> None:
        self.path = path
        self.exists = path.exists() and not overwrite
        self.service: str | None = None
        """The service that the new text names, unless the file has that key already."""
        if self.exists:
            load_base(path, os.environ)  # This raises a helpful error if the file is unreadable.
            self.text = read_text(path, MAX_FILE_MIB)
        elif database_url or os.environ.get("RELAY_DATABASE_URL"):
            self.text = section("database", {"url": database_url}) if database_url else ""
        else:
            raise UsageError("expected the database's URL in --url or RELAY_DATABASE_URL")

    def former_name(self, table: tuple[str, str]) -> str | None:
        """Return the name of the table's adoption in a file that is being overwritten, and that may be invalid."""
        with suppress(AttributeError):
            for name, keys in read_settings(self.path).get("adopt", {}).items():
                if (keys.get("schema", "public"), keys.get("table")) == table:
                    return str(name)
        return None

    def with_bridge(self, draft: BridgeDraft, name: str, sink: str, *, migrates: bool = False) -> str:
        """Return the file's text with a new bridge, or a new migration of a custom table."""
        schema, table = draft.relation
        location = {"table": table} if schema == "public" else {"schema": schema, "table": table}
        keys: dict[str, Any] = {"library": "table", **location, "sink": sink, "native_workers": "none"}
        drafted = draft.keys
        keys |= {key: drafted[key] for key in KEY_ORDER if key in drafted}
        keys |= drafted  # The other settings follow.
        if keys.get("waiting") == []:
            keys["waiting"] = {"sql": "false"}  # The other facts can be shown while this one is unknown.
        if migrates:
            if "native_workers" not in draft.answered:
                del keys["native_workers"]
            return self.with_migration(name, keys, draft.sink if draft.owns_sink else {})
        comments = {"native_workers": "The relay is the only reader of this table."}
        adoption = _grouped_section(name, keys, comments)
        sections = [self._named_text()]
        if draft.owns_sink:
            sections.append(section(f"sinks.{sink}", draft.sink))
        sections.append(adoption)
        return "\n".join(filter(None, sections))

    def with_migration(self, name: str, keys: Mapping[str, Any], new_sink: Mapping[str, Any]) -> str:
        """Return the file's text with a new adoption, its cut-over, and its sink unless `new_sink` is empty."""
        sections = [
            section(f"sinks.{keys['sink']}", new_sink) if new_sink else "",
            _grouped_section(name, keys) if keys["library"] == "table" else section(f"adopt.{name}", escaped(keys)),
            section(f"cutover.{name}", {"auto_start": True}),
            section(f"cutover.{name}.gates", GATES, GATE_COMMENTS),
        ]
        return "\n".join(filter(None, [self._named_text(), *sections]))

    def with_changes(self, sources: Sources, before: Mapping[str, Any], after: Mapping[str, Any]) -> str:
        """Return the file's text with the settings that differ between two trees of settings."""
        if not (differences := list(_differences(before, after))):
            return self._named_text()
        document = tomlkit.parse(self._named_text())
        for path, value in differences:
            if variable := sources.variable(path):
                raise UsageError(f"{variable} overrides {'.'.join(path)} in the file, so change that variable")
            table: Any = document
            for key in path[:-1]:
                table = table.setdefault(key, {})
            _replace(table, path[-1], value)
        return document.as_string()

    def _named_text(self) -> str:
        return with_service(self.text, self.service)

    def load[T: BaseSettings](self, text: str, loader: Callable[[Path, Any], T]) -> T:
        """Load the configuration as it would be with this text, without changing the file."""
        if self.exists and text == self.text:
            return loader(self.path, os.environ)
        try:
            # The file's own folder may be the only one that a container can write to.
            with NamedTemporaryFile(dir=self.path.parent, prefix=".relay-draft-") as draft:
                draft.write(text.encode(errors="surrogateescape"))
                draft.flush()
                try:
                    settings = loader(Path(draft.name), os.environ)
                except ConfigError as error:
                    raise ConfigError([line.replace(draft.name, "the draft") for line in error.problems]) from error
        except OSError as error:
            raise UsageError(f"{self.path}: cannot write to its folder: {error.strerror}") from error
        settings.sources.file = str(self.path)
        return settings

    def write(self, text: str) -> None:
        """Replace the file's text, and keep its encoding and line endings."""
        try:
            if self.exists:
                rewrite_text(self.path, text)
            else:
                self.path.write_text(text, "utf-8")
        except OSError as error:
            raise UsageError(f"{self.path}: cannot write the file: {error.strerror}") from error


def _grouped_section(name: str, keys: Mapping[str, Any], comments: Mapping[str, str] = {}) -> str:
    """Return a custom table's section, with its settings under the facts that they belong to."""
    general_keys = {key: value for key, value in keys.items() if key in _GENERAL_SETTINGS}
    groups = [section(f"adopt.{name}", escaped(general_keys), comments)]
    for fact in FACTS:
        fact_keys = {key: value for key, value in keys.items() if key not in general_keys and fact_of(key) is fact}
        groups.append(f"# {fact.title}\n{settings_text(escaped(fact_keys))}")
    return "\n".join(groups)


def with_service(text: str, service: str | None) -> str:
    """Return a file's text with the key `service`, unless it has one. The key follows the file's opening comment."""
    if service is None or "service" in parse_toml(text):
        return text
    match = _OPENING_COMMENT.match(text)
    header = match[0] if match else ""
    return f"{header}service = {toml_value(service)}\n\n{text.removeprefix(header)}".rstrip("\n") + "\n"


def read_settings(path: Path) -> dict[str, Any]:
    """Return the settings as a file has them; none if it is missing or cannot be parsed."""
    with suppress(OSError, BadText):
        return parse_toml(read_text(path, MAX_FILE_MIB))
    return {}


def describe_replaced(before: Mapping[str, Any], after: Mapping[str, Any]) -> Iterator[str]:
    """Yield a line for each changed setting of the sinks and adoptions that two results of `read_settings` share."""
    for path, new_value in _differences(before, after):
        if find(before, path[:2]) is MISSING:
            continue
        old_value = find(before, path)
        # A section's name suggests no secret, and neither does an adoption's own setting, such as `key`.
        names = path[3:] if path[0] == "adopt" else path[2:]
        old_text = "not set" if old_value is MISSING else toml_value(mask_value(names, old_value))
        new_text = "not set" if new_value is None else toml_value(mask_value(names, new_value))
        yield f"{'.'.join(path)} was {old_text}, and is now {new_text}"


def _replace(table: Any, key: str, value: Any) -> None:
    """Set or remove a key. A subtable is changed key by key, because it holds the comments up to the next section."""
    item = table.get(key)
    if isinstance(item, dict) and not isinstance(item, InlineTable) and isinstance(value, dict):
        for name in [*value, *(item.keys() - value.keys())]:
            _replace(table[key], name, value.get(name))
    elif isinstance(item, Table) and "#" in item.as_string():
        raise UsageError(f"replacing {key} would remove the comments in its section, so edit the file")
    elif value is None:
        table.pop(key, None)
    else:
        table[key] = toml_item(value)


def _differences(before: Any, after: Any, path: tuple[str, ...] = ()) -> Iterator[tuple[tuple[str, ...], Any]]:
    """Yield the path and the new value of each setting that differs. The value of a removed setting is None."""
    # A sink's client options are separate settings, whereas a table such as `done` is one value.
    if isinstance(before, dict) and isinstance(after, dict) and (len(path) < 3 or path[0] == "sinks"):
        for key in before | after:
            yield from _differences(before.get(key), after.get(key), (*path, key))
    elif before != after or isinstance(before, bool) != isinstance(after, bool):
        yield path, after


@contextmanager
def locked(file: Path) -> Iterator[None]:
    """Lock the file's folder, so that only one of the containers that share a volume drafts the bridge."""
    try:
        folder = os.open(file.parent, os.O_RDONLY)
    except OSError as error:
        raise UsageError(f"{file}: cannot open its folder: {error.strerror}") from error
    try:
        with suppress(OSError):  # Some network file systems cannot lock a folder.
            fcntl.flock(folder, fcntl.LOCK_EX)
        yield
    finally:
        os.close(folder)
