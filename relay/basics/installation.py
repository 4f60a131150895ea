"""Build the command that adds an extra to this installation, for error messages. It needs only the standard library.

The package is not on a package index, so installing it by name would fail, or install somebody else's code. pip and uv
record the package's source (`direct_url.json`, PEP 610), and the command uses that source again.
"""

import json
import shlex
import sys
from importlib.metadata import PackageNotFoundError, distribution
from importlib.util import find_spec
from pathlib import Path
from typing import Any, Final
from urllib.parse import quote, unquote, urlsplit

NAME: Final = "outbox-relay"
OWN_ENVIRONMENT: Final = (
    "An extra can replace an application's packages and its database driver. In an application's environment, give "
    "the relay one of its own instead: docs/start/existing-application.md#1-install"
)
"""The advice that is shown if the command `relay` is run without its libraries."""


def install_command(extra: str) -> str:
    """Return a shell command that installs this extra into the running Python, from the package's own source.

    If that source is unknown or gone, return the command for a checkout, with a shell comment that explains it.
    """
    try:
        source = _source(json.loads(_dist_info("direct_url.json")), extra)
    except ValueError, LookupError, TypeError, AttributeError, OSError:  # The record is missing or malformed.
        source = None
    if source is None:
        return f"{shlex.join([*_installer(), f'.[{extra}]'])}  # in a checkout of Outbox Relay"
    return shlex.join([*_installer(), *source])


def _dist_info(name: str) -> str:
    """Return the text of a file in the package's dist-info folder, or an empty text if it is missing."""
    try:
        return distribution(NAME).read_text(name) or ""
    except PackageNotFoundError:
        return ""


def _installer() -> list[str]:
    """Return the command up to `install`. It names this interpreter, because `pip` on the PATH may use another."""
    if find_spec("pip") is not None:
        return [sys.executable, "-m", "pip", "install"]
    if _dist_info("INSTALLER").strip() == "uv":
        return ["uv", "pip", "install", "--python", sys.executable]
    return ["pip", "--python", sys.executable, "install"]


def _source(origin: dict[str, Any], extra: str) -> list[str] | None:
    """Return the installer's arguments for the content of `direct_url.json`, or None if that source is unusable."""
    url = urlsplit(origin["url"])
    subdirectory = origin.get("subdirectory", "")
    if url.scheme == "file" and not Path(unquote(url.path), "" if "vcs_info" in origin else subdirectory).exists():
        return None
    if "vcs_info" in origin:
        # Pin the installed commit, because adding an extra must not upgrade the package.
        location = f"{origin['vcs_info']['vcs']}+{_without_secrets(origin['url'])}@{origin['vcs_info']['commit_id']}"
        return [f"{NAME}[{extra}] @ {location}" + (f"#subdirectory={quote(subdirectory)}" if subdirectory else "")]
    if url.scheme != "file":
        return None  # A download's address may be signed, or have a token in its path.
    editable = ["--editable"] if origin.get("dir_info", {}).get("editable") else []
    return [*editable, f"{Path(unquote(url.path), subdirectory)}[{extra}]"]


def _without_secrets(url: str) -> str:
    """Remove the password and query from a URL. The user is kept only for SSH, since an HTTP user may be a token."""
    parts = urlsplit(url)
    user = f"{parts.username}@" if parts.scheme == "ssh" and parts.username else ""
    host = parts.netloc.rpartition("@")[2] or "localhost"  # Debian 12's pip refuses `git+file:///` after a name.
    return f"{parts.scheme}://{user}{host}{parts.path}"
