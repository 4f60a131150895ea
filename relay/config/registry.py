"""Loads built-in and plug-in classes from the entry-point groups `outbox_relay.sinks` and `outbox_relay.libraries`."""

import sys
from functools import lru_cache
from importlib.metadata import EntryPoint, entry_points
from typing import Any, Final

from relay.basics.installation import install_command
from relay.config.key_paths import nearest
from relay.errors import UsageError
from sinks.base import Sink

GROUP: Final = "outbox_relay.sinks"
LIBRARIES: Final = "outbox_relay.libraries"

EXTRAS: Final = {
    "redis-stream": "redis",
    "sidekiq": "redis",
    "celery": "redis",
    "kafka": "kafka",
    "sqs": "sqs",
    "sns": "sns",
    "bullmq": "bullmq",
    "http": "http",
    "rabbitmq": "rabbitmq",
    "nats": "nats",
    "delayed_job": "delayed-job",
}
"""The package extra that installs the dependencies of each built-in sink type or library."""


class PlugInError(UsageError):
    """A sink type or library that cannot be loaded. `expected` and `got` are the parts of the error message."""

    def __init__(self, expected: str, got: str) -> None:
        super().__init__(f"expected {expected}, got {got}")
        self.expected = expected
        self.got = got


class UnknownPlugIn(PlugInError):
    """No sink type or library with the given name is installed."""


def load_sink(type_name: str) -> type[Sink]:
    """Import and return the class of the sink type `type_name`, such as `kafka`.

    Raises:
        UnknownPlugIn: no such type.
        PlugInError: its library is not installed, or its class is not a `Sink`.
    """
    sink_class, import_path = _load(GROUP, "sink type", type_name)
    if not (isinstance(sink_class, type) and issubclass(sink_class, Sink)):
        raise PlugInError(f"a subclass of sinks.base.Sink at {import_path}", repr(sink_class))
    return sink_class


def load_library(name: str) -> Any:
    """The class of a library whose jobs can be adopted: a subclass of `relay.adopt.library.Library`.

    Raises:
        UnknownPlugIn: there is none of that name.
        PlugInError: its module cannot be imported, or its class is no library.
    """
    library, import_path = _load(LIBRARIES, "library", name)
    if not (isinstance(library, type) and hasattr(library, "at") and hasattr(library, "Options")):
        raise PlugInError(f"a subclass of relay.adopt.library.Library at {import_path}", repr(library))
    return library


def installed(group: str) -> dict[str, EntryPoint]:
    """Return the installed entry points of `group` by name."""
    return dict(_scan(group, tuple(sys.path)))


@lru_cache(maxsize=2)
def _scan(group: str, _path: tuple[str, ...]) -> dict[str, EntryPoint]:
    """Read the metadata of every installed package, which is too slow to repeat for each sink."""
    return {entry_point.name: entry_point for entry_point in entry_points(group=group)}


def _load(group: str, noun: str, name: str) -> tuple[Any, str]:
    if name not in installed(group):
        _scan.cache_clear()  # The plug-in may have been installed since this relay started.
    plug_ins = installed(group)
    if name not in plug_ins:
        raise UnknownPlugIn(f"an installed {noun} ({nearest(name, plug_ins)})", f'"{name}"')
    import_path = plug_ins[name].value
    try:
        return plug_ins[name].load(), import_path
    except ModuleNotFoundError as error:
        # The command comes last, so that it can be copied up to the end of the line.
        hint = f"; run: {install_command(EXTRAS[name])}" if name in EXTRAS else ""
        raise PlugInError(f'the library of "{name}" to be installed', f"{error}{hint}") from error
    except Exception as error:
        # A plug-in may raise anything on import. Report that as one configuration problem among the others.
        raise PlugInError(f"{import_path} to be importable", f"{type(error).__name__}: {error}") from error
