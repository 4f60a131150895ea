"""The part of `relay erase` that deletes the objects of large payloads.

The database does not record which messages have one, so the storage of every configured sink is asked.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from contextlib import ExitStack, closing, contextmanager
from typing import TYPE_CHECKING, Final
from uuid import UUID

from relay.config.settings import BaseSettings
from relay.config.validation import build
from relay.errors import UsageError
from relay.installation import install_command
from sinks.base import BadOption, MissingExtra
from sinks.large_payloads.options import LargePayloads
from sinks.large_payloads.sink import open_storage

if TYPE_CHECKING:
    from sinks.large_payloads.storage import Storage

TIMEOUT_S: Final = 30.0


class StoredPayloads:
    """The objects in these storages, which are given by their sinks' names. A storage that fails stops nothing."""

    def __init__(self, storages: Mapping[str, Storage]) -> None:
        self._storages = storages
        self.urls = [f"s3://{storage.bucket}/{storage.folder}" for storage in storages.values()]
        self.found: set[str] = set()
        """The URLs of the objects that were found."""
        self.left: set[str] = set()
        """The URLs of objects that could not be deleted, and of messages' folders that could not be searched."""
        self.errors: dict[str, str] = {}
        """The first error of each sink's storage."""
        self._silent: set[str] = set()
        """The sinks whose storage did not answer. Each further call might cost a time-out."""
        self._pending: set[UUID] = set()

    def search(self, message_ids: Collection[UUID]) -> None:
        """Add the objects of these messages to `found`."""
        for name in self._storages:
            self._visit(name, message_ids, delete=False)

    def delete(self, message_ids: Collection[UUID], *, pending: bool = False) -> None:
        """Delete the objects of these messages. If they are `pending`, a relay may still store some until `finish`."""
        if pending:
            message_ids = {*message_ids} - self._pending
            self._pending |= message_ids
        for name in self._storages:
            self.left.update(self._visit(name, message_ids, delete=True))

    def finish(self, message_ids: Collection[UUID]) -> None:
        """Delete the objects of these messages, and those that relays have stored since `delete`."""
        self.delete(self._pending | {*message_ids})

    def _visit(self, name: str, message_ids: Collection[UUID], *, delete: bool) -> list[str]:
        """Return the URLs of the objects that are not deleted, or else of the folders that could not be searched."""
        from sinks.large_payloads.storage import StorageError

        storage = self._storages[name]
        left = [f"s3://{storage.bucket}/{storage.folder}{message_id}/" for message_id in message_ids]
        if name in self._silent:
            return left
        try:
            objects = storage.find(message_ids)
            self.left.difference_update(left)
            left = [f"s3://{storage.bucket}/{one.key}" for one in objects]
            self.found.update(left)
            while delete and objects:
                storage.delete(objects.pop())
                self.left.discard(left.pop())
        except StorageError as error:
            self.errors.setdefault(name, str(error))
            if error.code is None:
                self._silent.add(name)
        return left


@contextmanager
def stored_payloads(settings: BaseSettings, sink: str | None) -> Iterator[StoredPayloads | None]:
    """Yield the objects of the sink named `sink`, or with None of all sinks; None if there is no `large_payloads`.

    Raises:
        ConfigError, UsageError: such a table cannot be used.
    """
    names = [name for name in settings.shards if settings.sources.at("sinks", name, "large_payloads")]
    with ExitStack() as stack:
        chosen = (name for name in names if sink in (None, name))
        storages = {name: stack.enter_context(closing(_storage(settings, name))) for name in chosen}
        yield StoredPayloads(storages) if storages else None


def _storage(settings: BaseSettings, sink: str) -> Storage:
    """Return a sink's storage. The secrets of its broker are not needed."""
    path, sources = ("sinks", sink, "large_payloads"), settings.sources.copy()
    sources.resolve(path)
    try:
        return open_storage(sources.checked(build(sources, LargePayloads, path)), sink, TIMEOUT_S)
    except BadOption as error:
        remedy = f"; run: {install_command(error.extra)}" if isinstance(error, MissingExtra) else ""
        raise UsageError(f"sinks.{sink}.{error}{remedy}") from None
