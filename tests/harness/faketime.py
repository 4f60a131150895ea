"""libfaketime, which gives another process a wrong clock."""

from tests.servers.debian import debian_root


def faketime() -> str:
    """The library that lies about the time."""
    return str(next(debian_root("bookworm", "libfaketime").glob("usr/lib/*/faketime/libfaketimeMT.so.1")))
