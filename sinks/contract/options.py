"""The base class of a sink's options, errors about options, and what the connections of sinks have in common.

Import the classes from `sinks.base`.
"""

import os
import ssl
from collections.abc import Iterable, Mapping
from typing import Any, Final

from pydantic import BaseModel, ConfigDict

from sinks.basics.start_folder import START_FOLDER

MAX_AGE_S: Final = 30.0
"""Seconds after which a connection is no longer reused, so that a busy sink notices DNS changes."""


class SinkOptions(BaseModel):
    """A sink's own configuration keys. Unknown keys are refused."""

    model_config = ConfigDict(extra="forbid", frozen=True)

    def ignored_keys(self) -> Mapping[str, str]:
        """Return the keys that are set but have no effect, each with the warning for the user."""
        return {}


class BadOption(ValueError):
    """A sink option conflicts with the sink's name, its `order` or another option.

    Args:
        name: the option's name.
        expected: a description of the valid values.
    """

    def __init__(self, name: str, expected: str) -> None:
        super().__init__(f"{name}: expected {expected}")
        self.name = name
        self.expected = expected


class MissingExtra(BadOption):
    """The option `name` needs libraries that are not installed. `extra` names the pip extra that installs them."""

    def __init__(self, name: str, extra: str) -> None:
        super().__init__(name, f'the extra "{extra}" to be installed')
        self.extra = extra


class BadClient(ValueError):
    """An error in a sink's `client` table: options that the broker's client library refuses, or that would break a
    delivery guarantee.

    Args:
        expected: a description of the valid values, by option name.
    """

    def __init__(self, expected: Mapping[str, str]) -> None:
        super().__init__("; ".join(f"{name}: expected {words}" for name, words in expected.items()))
        self.expected = dict(expected)


def check_files(options: Mapping[str, Any], names: Iterable[str]) -> None:
    """Check that the options with these `names` are paths of readable files. A library would notice only on connecting.

    Raises:
        BadClient: an option of one of these names is the path of a file that cannot be read.
    """
    paths = {name: options.get(name) for name in names}
    unreadable_names = [name for name, path in paths.items() if isinstance(path, str) and not os.access(path, os.R_OK)]
    if unreadable_names:
        raise BadClient({name: f"a file that can be read at {paths[name]}" for name in unreadable_names})


def tls_context(ca_file: str | None, cert_file: str | None, key_file: str | None) -> ssl.SSLContext:
    """Read the files of the options with these names, and return a client's context that verifies the server.

    Raises:
        BadOption: a file cannot be used.
    """
    try:
        context = ssl.create_default_context(cafile=ca_file and START_FOLDER.locate(ca_file))
    except OSError as error:
        raise BadOption("ca_file", f"a PEM file of certificates ({error.strerror})") from None
    if cert_file:
        try:
            # Without a password, OpenSSL would ask for that of an encrypted key on the terminal.
            context.load_cert_chain(
                START_FOLDER.locate(cert_file), key_file and START_FOLDER.locate(key_file), password=""
            )
        except OSError as error:
            expected = f"a PEM file of a certificate, with its unencrypted key there or in key_file ({error.strerror})"
            raise BadOption("cert_file", expected) from None
    return context
