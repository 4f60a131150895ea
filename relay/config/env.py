"""Configuration keys from the environment: `RELAY_DATABASE_URL`, `RELAY_SINKS__ORDERS__WORKERS`."""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping
from difflib import SequenceMatcher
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

_OTHERS: Final = ("RELAY_CONFIG",)
_FLAT: Final = ("database", "run", "log", "http", "watchdog", "dashboard")
_CREATING: Final = ("type", "library", "cron")
"""The keys whose variable creates a named table."""
_JOB_OPTIONS: Final = ("removeOnComplete", "removeOnFail", "keepLogs", "stackTraceLimit", "sizeLimit")
"""BullMQ's options are the only settings with capital letters, which a variable's name cannot express."""
# The variables ("service links") that Kubernetes sets in every pod if a service is called "relay" or "relay-…".
_SERVICE_LINK: Final = re.compile(r"RELAY_(\w+_)?(SERVICE_(HOST|PORT\w*)|PORT(_\d+_(TCP|UDP|SCTP)(_\w+)?)?)")


def apply_environment(
    tree: dict[str, Any],
    env: Mapping[str, str],
    known: Mapping[str, Collection[str]],
    problems: list[str],
    warnings: list[str],
) -> dict[KeyPath, str]:
    """Override `tree` in place with the `RELAY_` variables of `env`. Errors are appended to `problems`.

    Other programs use the prefix too, so an unknown name is an error only if it is a near miss of a real one. If it
    merely begins like a section, as `RELAY_HTTP_PORT` does, a line is appended to `warnings`.

    Args:
        known: the valid keys of each section, or of its named tables, to suggest for a misspelled variable.

    Returns:
        The name of the variable that set each path.
    """
    origins: dict[KeyPath, str] = {}
    names = _names(env)
    in_use = referenced([tree, *(env[name] for name in names)])
    for name in names:
        if name.count("__") >= MAX_DEPTH:
            problems.append(f"environment {name[:100]}…: {TooDeep()}")
            continue
        path = _path(tree, name)
        keys = known[str(path[0])] if path[1:] and path[0] in _FLAT else ()
        unknown = not path or (keys and path[1] not in keys)
        if unknown and (name in in_use or not _near_miss(name, _known_names(tree, known))):
            if keys and name not in in_use:
                hint = nearest(str(path[1]), keys)
                warnings.append(f"environment {name}: ignored, as [{path[0]}] has no such key ({hint})")
            continue
        taken = origins.get(path)
        if not path and name.startswith(f"{ROUTES}_"):
            problem = (
                f"{ROUTES} with all routes, {ROUTES_FORM}, {AS_TEXT}, or {ROUTES}__0__SHARE and the like for a route "
                f"of the file, got another name, and {_routes(tree)} there"
            )
        elif not path:
            problem = f"a known name ({nearest(name, _known_names(tree, known))}), got an unknown one"
        elif taken:
            problem = f"one variable for {spell(path)}, got {taken} as well"
        elif _unknown_table(tree, path):
            section, table = map(str, path[:2])
            problem = f'a configured {NAMED[section]} ({nearest(table, _tables(tree, section))}), got "{table}"'
        else:
            try:
                check_limits(name)
                value = parse_value(trimmed(env[name]))
                # Later variables may add to a table, so it is parsed now, even in quotes.
                inner = parsed_or_text(value) if isinstance(value, str) else value
                put(tree, path, inner if isinstance(inner, (list, dict)) else value)
                origins[path] = name
                continue
            except BadText as error:
                problem = f"{error.expected}, got {error.got}"
            except ValueError as error:
                problem = f"{error}, got something else"
        problems.append(f"environment {name}: expected {problem}")
    return origins


def _near_miss(name: str, known: Collection[str]) -> bool:
    """Return whether the unknown variable `name` was probably meant as one of the `known` ones."""
    rest = re.sub("^DB_", "DATABASE_", name.removeprefix(PREFIX).upper())
    first, _, more = rest.partition("_")
    if rest in ("CONFIG_FILE", "CONFIG_PATH"):
        return True
    # The keys below these sections are not all known, and the double underscore is this product's own notation.
    sections = SECTIONS if "__" in rest else (*NAMED, "routes") if more else ()
    return any(_alike(first, section.upper()) for section in sections) or any(
        _alike(rest, other.removeprefix(PREFIX)) for other in known
    )


def _alike(word: str, other: str) -> bool:
    """Return whether the words differ by one wrong or swapped letter, or by two missing ones. `_` does not count."""
    word, other = word.replace("_", ""), other.replace("_", "")
    if abs(len(word) - len(other)) > 2:
        return False
    shared = sum(block.size for block in SequenceMatcher(None, word, other).get_matching_blocks())
    return len(word) + len(other) - 2 * shared <= 2


def _names(env: Mapping[str, str]) -> list[str]:
    """Return the `RELAY_` variables that set keys, in the order to apply them.

    Tables come before their keys, and those of `_CREATING` before other keys. `RELAY_CONFIG` and the variables that
    Kubernetes sets for a service are left out.
    """
    ours = [
        name
        for name in env
        if name.startswith(PREFIX) and name not in _OTHERS
        if not ("KUBERNETES_SERVICE_HOST" in env and _SERVICE_LINK.fullmatch(name))
    ]
    return sorted(ours, key=lambda name: (name.count("__"), name.rpartition("__")[2].lower() not in _CREATING, name))


def _path(tree: dict[str, Any], name: str) -> KeyPath:
    """Return the path of the key that the variable `name` sets, or an empty path if it names none."""
    rest = name.removeprefix(PREFIX).lower()
    for section in _FLAT:
        rest = re.sub(f"^{section}_(?!_)", f"{section}__", rest)
    if rest.split("__")[0] not in SECTIONS:
        return ()
    path: KeyPath = ()
    node: Any = dict.fromkeys(SECTIONS) | {"routes": []} | tree
    while rest:
        part, rest = _step(node, rest)
        if path[2:] == ("job_options",):
            part = next((key for key in _JOB_OPTIONS if key.lower() == part), part)
        if isinstance(node, list) and find(node, (part,)) is MISSING:
            return ()
        path += (part,)
        node = find(node, (part,))
    return path


def _step(node: Any, rest: str) -> tuple[str | int, str]:
    """Split `rest`, the lower-case remainder of a variable's name, into its first key and what follows `__`.

    A key that the table `node` already has is returned in its configured spelling. If `node` is a list, a number is
    returned as an index.
    """
    # Longest first: a sink's own name may hold "__".
    for key in sorted(node, key=len, reverse=True) if isinstance(node, dict) else ():
        folded = re.sub(r"[-.]", "_", key.lower())
        if rest == folded or rest.startswith(f"{folded}__"):
            return key, rest[len(folded) + 2 :]
    head, _, tail = rest.partition("__")
    return int(head) if isinstance(node, list) and head.isdecimal() and len(head) < 10 else head, tail


def _unknown_table(tree: dict[str, Any], path: KeyPath) -> bool:
    """Return whether `path` lies in a named table, such as a sink, that is not configured.

    `RELAY_SINKS__NAME` and the keys of `_CREATING` create such a table, so they never count as unknown.
    """
    if path[0] not in NAMED or len(path) < 3 or path[2] in _CREATING:
        return False
    return find(tree, path[:2]) is MISSING


def _tables(tree: dict[str, Any], section: str) -> list[str]:
    tables = tree.get(section)
    return list(tables) if isinstance(tables, dict) else []


def _routes(tree: dict[str, Any]) -> str:
    routes = tree.get("routes")
    count = len(routes) if isinstance(routes, list) else 0
    return f"routes 0 to {count - 1} are" if count > 1 else "only route 0 is" if count else "no route is"


def _known_names(tree: dict[str, Any], known: Mapping[str, Collection[str]]) -> list[str]:
    keys = [f"{section}_{key}" for section in _FLAT for key in known[section]]
    keys += [f"{named}__{table}__{key}" for named in NAMED for table in _tables(tree, named) for key in known[named]]
    return [*_OTHERS, *(PREFIX + re.sub(r"[-.]", "_", key).upper() for key in [*keys, *NAMED, "routes"])]
