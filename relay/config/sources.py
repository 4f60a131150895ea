"""The raw configuration: a TOML file, overrides from the environment, and the `${…}` references in its strings."""

import json
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from copy import deepcopy
from functools import cache, partial
from pathlib import Path
from typing import Any, Final

from relay.config.env import NAMED, apply_environment
from relay.config.interpolation import (
    BadReference,
    check_limits,
    interpolate,
    is_address_part,
    look_up,
    referenced,
    show,
    unquoted,
    variable_text,
)
from relay.config.key_paths import MISSING, KeyPath, find, put, spell
from relay.config.masking import MASK, mask_value, mask_wrong
from relay.config.postgres_url import libpq_url
from relay.config.queues import complete_queues
from relay.config.rds_iam import with_token
from relay.config.text import BadText, parse_toml, read_text
from relay.config.types import server_name
from relay.errors import ConfigError, DatabaseUnavailable
from sinks.basics.start_folder import START_FOLDER

TEXT_VARIABLE: Final = "OUTBOX_RELAY_TOML"
"""The variable that holds the contents of the file, for platforms without volumes."""
SERVICE_VARIABLE: Final = "OUTBOX_RELAY_SERVICE"
"""The variable that overrides `service`. The name `RELAY_SERVICE` may already be in use for another program."""
MAX_FILE_MIB: Final = 4
"""The largest configuration file, in MiB."""

_USE_DATABASE_URL: Final = (
    'the relay does not read DATABASE_URL by itself: set RELAY_DATABASE_URL="$DATABASE_URL", '
    'or url = "${DATABASE_URL}" in [database]'
)


class Sources:
    """The configuration before validation, with the origin of each value and the problems found so far.

    References are resolved only on request, by `resolve`, so a command that needs no broker reads no broker's secrets.
    """

    def __init__(
        self, file: str | None, tree: dict[str, Any], origins: Mapping[KeyPath, str], env: Mapping[str, str]
    ) -> None:
        self.file = file
        """The configuration file's path as it was given. None if only the environment is used."""
        self.problems: list[str] = []
        self.warnings: list[str] = []
        """A warning line for each configured key that is accepted, but has no effect or is easily misread."""
        self._env = env
        self._origins = origins
        self._unresolved: dict[KeyPath, str] = {}
        """The problem line of each string with a reference that could not be resolved."""
        self._reference_texts: dict[str, str] = {}
        """The text of each reference. It is read once, so that all settings see the same version of a file."""
        self._filled_references: set[str] = set()
        """The references that have had a text since the configuration was loaded. Copies share this set."""
        self._raw_tree = tree
        self.tree: dict[str, Any] = deepcopy(tree)
        self._display_tree = interpolate(tree, lambda reference, _: show(reference, env), escape=False)

    @property
    def env(self) -> Mapping[str, str]:
        """The environment with which the configuration was read."""
        return self._env

    def at(self, *path: str | int) -> Any:
        """Return the value at `path`, or None if there is none."""
        value = find(self.tree, path)
        return None if value is MISSING else value

    def copy(self, *, same_files: bool = False) -> Sources:
        """Return a copy of the configuration as written, with no references resolved and no problems recorded.

        The copy reads secret files again, unless `same_files` is true.
        """
        sources = Sources(self.file, self._raw_tree, self._origins, self._env)
        sources._reference_texts = self._reference_texts if same_files else {}
        sources._filled_references = self._filled_references
        return sources

    def copy_of_sink(self, name: str) -> Sources:
        """Return a copy as `copy(same_files=True)` does, but with only one sink, so that it costs little."""
        tree = {"sinks": {name: find(self._raw_tree, ("sinks", name))}}
        sources = Sources(self.file, tree, self._origins, self._env)
        sources._reference_texts = self._reference_texts
        sources._filled_references = self._filled_references
        return sources

    def has_changed_files(self) -> bool:
        """Return whether a secret file has changed or disappeared since it was read."""
        try:
            return any(
                look_up(reference, self._env) != text for reference, text in self._reference_texts.copy().items()
            )
        except BadReference:
            return True

    def expanded(self, *path: str | int) -> Any:
        """Return the value written at `path` with the references that can be resolved, or None. `tree` is unchanged."""
        value = find(self._raw_tree, path)
        return None if value is MISSING else interpolate(value, partial(self._look_up, needed=False), path)

    def require(self, path: KeyPath) -> None:
        """Record a problem if the string at `path` has a reference that `resolve` could not resolve."""
        if path in self._unresolved and self._unresolved[path] not in self.problems:
            self.problems.append(self._unresolved[path])

    def resolve(self, path: KeyPath, *, needed: bool = True) -> None:
        """Replace the `${…}` references in all strings at or below `path`, in place in `tree`.

        A reference that cannot be resolved stays as it is, and is recorded as a problem.

        Args:
            needed: if False, an unresolved reference is not reported, and neither are later validation errors in the
                value that contains it.
        """
        value = find(self.tree, path)
        if value is not MISSING:
            put(self.tree, path, interpolate(value, partial(self._look_up, needed=needed), path))

    def resolve_again(self, path: KeyPath) -> Any:
        """Return the value at `path` with its `${…}` references looked up afresh, or `MISSING`. `tree` is unchanged.

        Raises:
            BadReference: a reference cannot be resolved.
        """
        value = find(self._raw_tree, path)
        return value if value is MISSING else interpolate(value, lambda name, _: self._read_reference(name), path)

    def current(self, path: KeyPath, loaded_url: str) -> str:
        """Return the connection string at `path` with its references resolved now, or `loaded_url` if none is written
        there. With `database.aws_iam_region`, it gets a new IAM token as its password.

        Raises:
            DatabaseUnavailable: a file that it refers to cannot be read now, or there are no AWS credentials.
            ActionRequired: no IAM token can be signed for this connection string.
        """
        try:
            value = self.resolve_again(path)
        except BadReference as error:
            raise DatabaseUnavailable(f"{spell(path)}: expected {error.expected}, got {error.got}") from error
        url = libpq_url(value) if isinstance(value, str) else loaded_url
        region = self.at("database", "aws_iam_region")
        return with_token(url, region) if region else url

    def servers(self, path: KeyPath, loaded_urls: Sequence[str]) -> dict[str, Callable[[], str]]:
        """Return, by `host:port`, a function for each connection string in the list at `path`.

        The function returns that string with its secrets read afresh. `loaded_urls` is the list as it was first
        resolved. A repeated address gets its index appended, as in `host:port[1]`.
        """
        url_getters: dict[str, Callable[[], str]] = {}
        for index, url in enumerate(loaded_urls):
            name = server_name(url)
            # Several servers can share one address if they are behind a pooler.
            if name in url_getters:
                name = f"{name}[{index}]"
            url_getters[name] = partial(self.current, (*path, index), url)
        return url_getters

    def variable(self, path: KeyPath) -> str | None:
        """Return the name of the environment variable that set `path` or a table above it, or None."""
        prefixes = (path[:length] for length in range(len(path), 0, -1))
        return next((self._origins[prefix] for prefix in prefixes if prefix in self._origins), None)

    def text_of(self, path: KeyPath) -> str | None:
        """Return the text that a `RELAY_` variable or references supply for exactly `path`, or None if none do."""
        raw_value = find(self._raw_tree, path)
        value = self.at(*path)
        if isinstance(value, str):
            return value if path in self._origins or referenced(raw_value) else None
        if path not in self._origins or isinstance(raw_value, str):
            return None
        text = variable_text(self._env, self._origins[path])
        with suppress(BadReference):  # `resolve` reports the error.
            text = interpolate(text, lambda reference, _: look_up(reference, self._env), path)
        return text

    def is_quoted(self, path: KeyPath) -> bool:
        """Return whether a `RELAY_` variable has the value at `path` in quotes."""
        return path in self._origins and self._env[self._origins[path]].lstrip().startswith(("'", '"'))

    def shown(self, path: KeyPath) -> Any:
        """Return the value written at `path` with its secrets masked, or `MISSING`."""
        value = self._display_value(path)
        return value if value is MISSING else mask_value(setting_names(path), value)

    def _supplying_path(self, path: KeyPath) -> KeyPath:
        """Return the path of the string, such as `"${TABLE}"`, that supplies the value at `path`; or else `path`."""
        prefixes = (path[:length] for length in range(len(path)))
        return next((prefix for prefix in prefixes if isinstance(find(self._raw_tree, prefix), str)), path)

    def _display_value(self, path: KeyPath) -> Any:
        prefix = self._supplying_path(path)
        display_value = find(self._display_tree, prefix)
        value = find(self.tree, path)
        if isinstance(display_value, str) and isinstance(self.at(*prefix), (list, dict)):
            # The string was parsed into a table or a list. Show the parsed value, because masking relies on its keys.
            return MASK if MASK in display_value and value is not MISSING else value
        return find(self._display_tree, path)

    def origin(self, path: KeyPath) -> str:
        """Return the origin of the value at `path`: `environment NAME`, `file NAME` or `default`."""
        if find(self.tree, path) is MISSING:
            return "default"
        variable = self.variable(path)
        return f"environment {variable}" if variable else f"file {self.file}"

    def problem(self, path: KeyPath, expected: str, got: str | None = None) -> None:
        """Append the line `ORIGIN: KEY: expected …, got …` to `problems`. `got` defaults to the masked value.

        Does nothing if the value at `path` has a `${…}` reference that could not be resolved.
        """
        # An unresolved reference is reported once. Its value is unknown, so further problems with it mean nothing.
        if path in self._unresolved:
            return
        line = self._problem_line(path, expected, self._describe_value(path) if got is None else got)
        raw_value = find(self._raw_tree, self._supplying_path(path))
        table_depth = 2 if path[0] in NAMED else 1
        is_setting = path == ("service",) or len(path) > table_depth
        references = sorted(referenced(raw_value)) if is_setting else []
        if references:
            line += f" (from {', '.join('${' + reference + '}' for reference in references)})"
        self.problems.append(line)

    def _problem_line(self, path: KeyPath, expected: str, got: str) -> str:
        return " ".join(f"{self._error_origin(path)}: {spell(path)}: expected {expected}, got {got}".splitlines())

    def warn(self, path: KeyPath, text: str) -> None:
        """Append the line `ORIGIN: KEY: TEXT` to `warnings`."""
        self.warnings.append(f"{self._error_origin(path)}: {spell(path)}: {text}")

    def checked[T](self, result: T | None) -> T:
        """Return `result` if no problem was recorded since the last call. The recorded problems are cleared.

        Raises:
            ConfigError: lists the recorded problems. It is also raised if `result` is None.
        """
        problems, self.problems = self.problems, []
        if result is None or problems:
            raise ConfigError(problems)
        return result

    def _error_origin(self, path: KeyPath) -> str:
        variable = self.variable(path)
        if variable:
            return f"environment {variable}"
        table = find(self._raw_tree, path[:2])
        if path[0] in NAMED and isinstance(table, dict) and table:
            # If the whole table comes from the environment, a missing key is not the file's fault.
            variables = [self.variable((*path[:2], key)) for key in table]
            if all(variables):
                return f"environment {min(filter(None, variables), key=len).rpartition('__')[0]}__…"
        return self.file or "configuration"

    def _describe_value(self, path: KeyPath) -> str:
        value = self._display_value(path)
        if value is MISSING:
            has_database_url = path == ("database", "url") and self._env.get("DATABASE_URL")
            return f"nothing; {_USE_DATABASE_URL}" if has_database_url else "nothing"
        text = json.dumps(mask_wrong(setting_names(path), value), ensure_ascii=False, default=str)
        return text if len(text) <= 100 else f"{text[:100]}…"

    def _look_up(self, reference: str, path: KeyPath, needed: bool) -> str:
        try:
            if reference not in self._reference_texts:
                self._reference_texts[reference] = self._read_reference(reference)
        except BadReference as error:
            self._unresolved.setdefault(path, self._problem_line(path, error.expected, error.got))
            if needed:
                self.require(path)
            return f"${{{reference}}}"
        text = self._reference_texts[reference]
        # This is no error, because the address is valid, and a deployment may rely on its default.
        if needed and not unquoted(text) and is_address_part(reference, str(find(self._raw_tree, path))):
            self.warn(path, f"${{{reference}}} is blank, so the default host, port or database is used")
        return text

    def _read_reference(self, reference: str) -> str:
        """Return the current text of a reference. Raises `BadReference`, also for a file that has become empty.

        A file is empty while it is being rewritten. Using it then could drop a password or select another database.
        """
        text = look_up(reference, self._env)
        if text:
            self._filled_references.add(reference)
        elif reference in self._filled_references:
            raise BadReference(f"text in ${{{reference}}}", "an empty file")
        return text


def setting_names(path: KeyPath) -> list[str]:
    """Return the keys in `path` whose names decide whether its value is masked as a secret.

    List indexes are left out. So are the section and name of a sink, adoption or cut-over, as the user chooses those
    names.
    """
    names = [part for part in path if isinstance(part, str)]
    return names[2:] if names[0] in NAMED else names


def config_file(config: Path | None, env: Mapping[str, str]) -> Path:
    """Return the configuration file's path: `config`, else `RELAY_CONFIG`, else `./relay.toml`."""
    return config or Path(variable_text(env, "RELAY_CONFIG") or "relay.toml")


def requires_file(config: Path | None, env: Mapping[str, str]) -> bool:
    """Return whether the user has named the configuration file. Otherwise it is optional."""
    return config is not None or bool(variable_text(env, "RELAY_CONFIG"))


def read_sources(config: Path | None, env: Mapping[str, str], valid_keys: Mapping[str, Collection[str]]) -> Sources:
    """Read the file and apply the environment's overrides. `valid_keys` has the valid keys by section, for suggestions.

    Raises:
        ConfigError: the file cannot be read or is not TOML, or there is neither a file nor a database in `env`.
    """
    path = config_file(config, env)
    tree = _read(path) if requires_file(config, env) or Path(START_FOLDER.locate_config(path)).exists() else None
    file = None if tree is None else str(path)
    if text := env.get(TEXT_VARIABLE, "").strip():
        if file:
            raise ConfigError([f"expected either {file} or {TEXT_VARIABLE}, got both"])
        file = f"${TEXT_VARIABLE}"
        try:
            tree = parse_toml(text.removeprefix("\N{BYTE ORDER MARK}"))
            check_limits(tree)
        except BadText as error:
            raise ConfigError([f"{file}: {error}"]) from error
    problems: list[str] = []
    merged_tree: dict[str, Any] = tree or {}
    warnings: list[str] = []
    _join_kafka_options(merged_tree)  # First, so that a variable finds the key that it overrides.
    origins = apply_environment(merged_tree, env, valid_keys, problems, warnings)
    if service := variable_text(env, SERVICE_VARIABLE).strip():
        merged_tree["service"] = service
        origins["service",] = SERVICE_VARIABLE
    _join_kafka_options(merged_tree)
    complete_queues(merged_tree)
    if tree is None and ("database", "url") not in origins and ("database",) not in origins:
        remedy = _USE_DATABASE_URL if env.get("DATABASE_URL") else "`relay init` writes the file"
        problems.append(f"{path}: expected this file or RELAY_DATABASE_URL, got neither: {remedy}")
        raise ConfigError(problems)
    sources = Sources(file, merged_tree, origins, env)
    sources.problems[:0] = problems
    sources.warnings[:0] = warnings
    return sources


def _join_kafka_options(tree: dict[str, Any]) -> None:
    """Restore the dots in the names of Kafka's client options. Without quotes, TOML reads `linger.ms` as a table."""
    sinks = tree.get("sinks")
    if not isinstance(sinks, dict):
        return
    for sink in sinks.values():
        if str(find(sink, ("type",))).lower() == "kafka":
            for path in (("client",), ("schema_registry", "client")):
                client = find(sink, path)
                if isinstance(client, dict):
                    put(sink, path, dict(_flatten_keys(client)))


def _flatten_keys(table: Mapping[str, Any], prefix: str = "") -> Iterator[tuple[str, Any]]:
    for key, value in table.items():
        if isinstance(value, dict) and value and "." not in key:
            yield from _flatten_keys(value, f"{prefix}{key}.")
        else:
            yield f"{prefix}{key}", value


@cache
def _read_pipe(path: Path) -> str:
    """Return the text of a pipe, such as `<(envsubst < relay.toml)`. A second read would find it empty."""
    return read_text(path, MAX_FILE_MIB)


def _read(path: Path) -> dict[str, Any]:
    try:
        full_path = Path(START_FOLDER.locate_config(path))
        tree = parse_toml(_read_pipe(path) if full_path.is_fifo() else read_text(full_path, MAX_FILE_MIB))
        check_limits(tree)
    except OSError as error:
        raise ConfigError([f"{path}: expected a readable file, got: {error.strerror}"]) from error
    except BadText as error:
        raise ConfigError([f"{path}: {error}"]) from error
    return tree
