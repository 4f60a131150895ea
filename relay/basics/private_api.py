"""Guards the use of a library's private API, which any release of that library may change."""

import sys
from collections.abc import Iterator
from contextlib import contextmanager

from relay.errors import ActionRequired


class UnsupportedLibrary(ActionRequired):
    """An installed library lacks a private API that the relay uses.

    This is not an `ImportError`, because callers would mistake that for a missing extra.
    """


@contextmanager
def private_api(library: str) -> Iterator[None]:
    """Raise `UnsupportedLibrary` if the block fails to find an attribute, module or key of the library.

    Import or read each private part in such a block at start-up. That matters most for a part that we only override or
    assign, because its absence would otherwise raise nothing.

    Args:
        library: the name under which the library is installed and imported, or "Python".
    """
    try:
        yield
    except (AttributeError, ImportError, KeyError) as error:
        if isinstance(error, ModuleNotFoundError) and not str(error.name).startswith(f"{library}."):
            raise  # The library, or one that it needs, is not installed at all.
        raise unsupported(library, error) from error


def unsupported(library: str, problem: object) -> UnsupportedLibrary:
    from importlib.metadata import distributions

    versions = sys.version.split() if library == "Python" else [dist.version for dist in distributions(name=library)]
    return UnsupportedLibrary(
        f"{library} {next(iter(versions), '(of unknown version)')} has changed a private part that outbox-relay "
        f"uses ({problem}): upgrade outbox-relay, or go back to the version of {library} that worked"
    )
