"""Configuration keys from the environment: `RELAY_DATABASE_URL`, `RELAY_SINKS__ORDERS__WORKERS`."""

import re
from collections.abc import Collection, Mapping
from difflib import ndiff
from typing import Any, Final

from relay.config.interpolation import check_limits, parse_value, parsed_or_text, referenced, trimmed
from relay.config.key_paths import MAX_DEPTH, MISSING, KeyPath, find, nearest, put, spell
from relay.config.text import BadText, TooDeep

PREFIX: Final = "RELAY_"
SECTIONS: Final = (
    *("database", "sinks", "routes", "schedules", "adopt", "cutover"),
    *("run", "log", "http", "watchdog", "dashboard"),
)
NAMED: Final = {"sinks": "sink", "schedules": "schedule", "adopt": "adoption", "cutover": "cut-over"}
"""The sections that consist of named tables, each with the noun that errors use for such a table."""
ROUTES: Final = "RELAY_ROUTES"
AS_TEXT: Final = "as TOML or JSON"
"""The phrase by which errors explain how a variable holds a list or a table."""
ROUTES_FORM: Final = 'a list of tables such as [{ kind = "order.*", sink = "orders" }]'

_NON_SETTING_VARIABLES: Final = ("RELAY_CONFIG",)
_FLAT_SECTIONS: Final = ("database", "run", "log", "http", "watchdog", "dashboard")
_TABLE_CREATING_KEYS: Final = ("type", "library", "cron")
"""A variable that sets one of these keys creates the named table, such as a sink, if it does not exist."""
_JOB_OPTIONS: Final = ("removeOnComplete", "removeOnFail", "keepLogs", "stackTraceLimit", "sizeLimit")
"""BullMQ's options are the only settings with capital letters, which a variable's name cannot express."""
# The variables ("service links") that Kubernetes sets in every pod if a service is called "relay" or "relay-…".
_SERVICE_LINK: Final = re.compile(r"RELAY_(\w+_)?(SERVICE_(HOST|PORT\w*)|PORT(_\d+_(TCP|UDP|SCTP)(_\w+)?)?)")


def apply_environment(
    tree: dict[str, Any],
    env: Mapping[str, str],
    valid_keys: Mapping[str, Collection[str]],
    problems: list[str],
    warnings: list[str],
) -> dict[KeyPath, str]:
    """Override `tree` in place with the `RELAY_` variables of `env`. Errors are appended to `problems`.

    Other programs use the prefix too, so an unknown name is an error only if it is a near miss of a real one. If it
    merely begins like a section, as `RELAY_HTTP_PORT` does, a line is appended to `warnings`.

    Args:
        valid_keys: the valid keys of each section, or of its named tables, to suggest for a misspelled variable.

    Returns:
        The name of the variable that set each path.
    """
    origins: dict[KeyPath, str] = {}
    names = _setting_variables(env)
    referenced_names = referenced([tree, *(env[name] for name in names)])
    for name in names:
        if name.count("__") >= MAX_DEPTH:
            problems.append(f"environment {name[:100]}…: {TooDeep()}")
            continue
        path = _key_path(tree, name)
        is_in_flat_section = len(path) > 1 and path[0] in _FLAT_SECTIONS
        keys = valid_keys[str(path[0])] if is_in_flat_section else ()
        is_unknown = not path or (keys and path[1] not in keys)
        if is_unknown and (name in referenced_names or not _is_near_miss(name, _known_names(tree, valid_keys))):
            if keys and name not in referenced_names:
                hint = nearest(str(path[1]), keys)
                warnings.append(f"environment {name}: ignored, as [{path[0]}] has no such key ({hint})")
            continue
        earlier_variable = origins.get(path)
        if not path and name.startswith(f"{ROUTES}_"):
            problem = (
                f"{ROUTES} with all routes, {ROUTES_FORM}, {AS_TEXT}, or {ROUTES}__0__SHARE and the like for a route "
                f"of the file, got another name, and {_describe_routes(tree)} there"
            )
        elif not path:
            problem = f"a known name ({nearest(name, _known_names(tree, valid_keys))}), got an unknown one"
        elif earlier_variable:
            problem = f"one variable for {spell(path)}, got {earlier_variable} as well"
        elif _is_in_unknown_table(tree, path):
            section, table = map(str, path[:2])
            problem = f'a configured {NAMED[section]} ({nearest(table, _table_names(tree, section))}), got "{table}"'
        else:
            try:
                check_limits(name)
                value = parse_value(trimmed(env[name]))
                # Later variables may add to a table, so it is parsed now, even in quotes.
                parsed_value = parsed_or_text(value) if isinstance(value, str) else value
                put(tree, path, parsed_value if isinstance(parsed_value, (list, dict)) else value)
                origins[path] = name
                continue
            except BadText as error:
                problem = f"{error.expected}, got {error.got}"
            except ValueError as error:
                problem = f"{error}, got something else"
        problems.append(f"environment {name}: expected {problem}")
    return origins


def _is_near_miss(name: str, valid_names: Collection[str]) -> bool:
    """Return whether the unknown variable `name` is probably a misspelling of one of `valid_names`."""
    rest = re.sub("^DB_", "DATABASE_", name.removeprefix(PREFIX).upper())
    first_word, _, suffix = rest.partition("_")
    if rest in ("CONFIG_FILE", "CONFIG_PATH"):
        return True
    # Compare only the section if not all of its keys are known, or if the name has a double underscore, which suggests
    # that the variable is meant for the relay.
    sections: tuple[str, ...] = ()
    if "__" in rest:
        sections = SECTIONS
    elif suffix:
        sections = (*NAMED, "routes")
    if any(_are_similar(first_word, section.upper()) for section in sections):
        return True
    return any(_are_similar(rest, valid_name.removeprefix(PREFIX)) for valid_name in valid_names)


def _are_similar(word: str, other: str) -> bool:
    """Return whether the words differ by one wrong or swapped letter, or by two missing ones. `_` does not count."""
    word = word.replace("_", "")
    other = other.replace("_", "")
    if abs(len(word) - len(other)) > 2:
        return False
    # A ratio, as in `get_close_matches`, would rate another program's DATABASE_USER above the misspelling LOG_LVL.
    return sum(line.startswith(("+", "-")) for line in ndiff(word, other)) <= 2


def _setting_variables(env: Mapping[str, str]) -> list[str]:
    """Return the `RELAY_` variables that set keys, in the order to apply them.

    Tables come before their keys, and those of `_TABLE_CREATING_KEYS` before other keys. `RELAY_CONFIG` and the
    variables that Kubernetes sets for a service are left out.
    """
    variables = [
        name
        for name in env
        if name.startswith(PREFIX) and name not in _NON_SETTING_VARIABLES
        if not ("KUBERNETES_SERVICE_HOST" in env and _SERVICE_LINK.fullmatch(name))
    ]
    return sorted(
        variables,
        key=lambda name: (name.count("__"), name.rpartition("__")[2].lower() not in _TABLE_CREATING_KEYS, name),
    )


def _key_path(tree: dict[str, Any], name: str) -> KeyPath:
    """Return the path of the key that the variable `name` sets, or an empty path if it names none."""
    rest = name.removeprefix(PREFIX).lower()
    for section in _FLAT_SECTIONS:
        rest = re.sub(f"^{section}_(?!_)", f"{section}__", rest)
    if rest.split("__")[0] not in SECTIONS:
        return ()
    path: KeyPath = ()
    node: Any = dict.fromkeys(SECTIONS) | {"routes": []} | tree
    while rest:
        part, rest = _split_first_key(node, rest)
        if path[2:] == ("job_options",):
            part = next((key for key in _JOB_OPTIONS if key.lower() == part), part)
        if isinstance(node, list) and find(node, (part,)) is MISSING:
            return ()
        path += (part,)
        node = find(node, (part,))
    return path


def _split_first_key(node: Any, rest: str) -> tuple[str | int, str]:
    """Split `rest`, the lower-case remainder of a variable's name, into its first key and what follows `__`.

    A key that the table `node` already has is returned in its configured spelling. If `node` is a list, a number is
    returned as an index.
    """
    if isinstance(node, dict):
        # Try the longest keys first, because a sink's name may itself contain "__".
        for key in sorted(node, key=len, reverse=True):
            normalized_key = re.sub(r"[-.]", "_", key.lower())
            if rest == normalized_key or rest.startswith(f"{normalized_key}__"):
                return key, rest[len(normalized_key) + 2 :]
    head, _, tail = rest.partition("__")
    if isinstance(node, list) and head.isdecimal() and len(head) < 10:
        return int(head), tail
    return head, tail


def _is_in_unknown_table(tree: dict[str, Any], path: KeyPath) -> bool:
    """Return whether `path` lies in a named table, such as a sink, that is not configured.

    `RELAY_SINKS__NAME` and the keys of `_TABLE_CREATING_KEYS` create such a table, so they never count as unknown.
    """
    if path[0] not in NAMED or len(path) < 3 or path[2] in _TABLE_CREATING_KEYS:
        return False
    return find(tree, path[:2]) is MISSING


def _table_names(tree: dict[str, Any], section: str) -> list[str]:
    tables = tree.get(section)
    return list(tables) if isinstance(tables, dict) else []


def _describe_routes(tree: dict[str, Any]) -> str:
    routes = tree.get("routes")
    count = len(routes) if isinstance(routes, list) else 0
    if count > 1:
        return f"routes 0 to {count - 1} are"
    return "only route 0 is" if count else "no route is"


def _known_names(tree: dict[str, Any], valid_keys: Mapping[str, Collection[str]]) -> list[str]:
    keys = [f"{section}_{key}" for section in _FLAT_SECTIONS for key in valid_keys[section]]
    keys += [
        f"{section}__{table}__{key}"
        for section in NAMED
        for table in _table_names(tree, section)
        for key in valid_keys[section]
    ]
    return [*_NON_SETTING_VARIABLES, *(PREFIX + re.sub(r"[-.]", "_", key).upper() for key in [*keys, *NAMED, "routes"])]
