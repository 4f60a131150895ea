"""The part of `relay erase` that deletes the objects of large payloads.

The database does not record which messages have an object, so every configured sink's storage is searched. An object's
label usually shows whether the selection matches it. Otherwise, the messages with the object's message_id are checked.
"""

from __future__ import annotations

import json
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from contextlib import ExitStack, closing, contextmanager
from hashlib import sha256
from typing import TYPE_CHECKING, Final
from uuid import UUID

from relay.admin.erase_search import MessageGroup, Selection, owners, unconditional_ids
from relay.basics.installation import install_command
from relay.basics.statements import statement
from relay.config.settings import BaseSettings
from relay.config.validation import build
from relay.database.connection import Database
from relay.errors import UsageError
from sinks.base import BadOption, MissingExtra
from sinks.large_payloads.options import LargePayloads
from sinks.large_payloads.sink import open_storage

if TYPE_CHECKING:
    from sinks.large_payloads.storage import Payload, Storage

TIMEOUT_S: Final = 30.0
_REQUEUE_MARKER: Final = bytes.fromhex("4a6aa1")
"""Bytes 6 to 8 of a message_id from `relay dead requeue --again`; see the statement `admin/dead/next_message_id`."""


class StoredPayloads:
    """Finds and deletes the objects that match `selection`, a result of `erase_search.select`.

    `storages` is keyed by sink name. A storage's failure is recorded in `errors`, and does not stop the erasure.
    """

    def __init__(self, storages: Mapping[str, Storage], database: Database, selection: Selection) -> None:
        self._storages = storages
        self._database = database
        self._selection = selection
        ((self._began_us,),) = database.query(statement("admin/erase/microseconds"), {"began": selection.began})
        self._unconditional_ids = {*unconditional_ids(selection)}
        self._message_ids = {*self._unconditional_ids}
        """The message_ids that a selected message is known to have."""
        self._verdicts: dict[str, bool | None] = {}
        """The results of `_match_by_messages` by URL. They are cached, because erasing removes their evidence."""
        self._remaining_urls: dict[str, set[str]] = {}
        self._unavailable_sinks: set[str] = set()
        """The sinks whose storage is down. Each further call might cost a time-out."""
        self.found: set[str] = set()
        """The URLs of the selected objects."""
        self.unlabelled: set[str] = set()
        """The URLs of the objects that cannot be classified by their label or by the database."""
        self.errors: dict[str, str] = {}
        """The first error of each sink's storage."""

    @property
    def shared(self) -> set[str]:
        """The URLs of the objects that may belong to a selected message, or to another with the same message_id."""
        return {url for url, verdict in self._verdicts.items() if verdict is None}

    @property
    def left(self) -> set[str]:
        """The URLs of the objects that `delete` has left, and of the folders that it could not search."""
        return self.shared.union(*self._remaining_urls.values()) if self._remaining_urls else set()

    def note(self, groups: Iterable[MessageGroup]) -> None:
        """Remember these selected messages."""
        self._message_ids.update(*(group.message_ids for group in groups))

    def search(self) -> None:
        """Collect the URLs of the selected objects in `found`, without deleting anything."""
        for sink in self._storages:
            self._visit(sink, everywhere=True, delete=False)

    def delete(self, *, everywhere: bool) -> None:
        """Delete the objects of the noted messages.

        With `everywhere`, also delete the selected objects whose messages are no longer in the database.
        """
        for sink in self._storages:
            self._remaining_urls[sink] = self._visit(sink, everywhere=everywhere, delete=True)

    def _visit(self, sink: str, *, everywhere: bool, delete: bool) -> set[str]:
        """Return the URLs of the objects that are not deleted, or else of the folders that could not be searched."""
        from sinks.large_payloads.storage import StorageError

        storage = self._storages[sink]
        folder = f"s3://{storage.bucket}/{storage.folder}"
        remaining_urls = {f"{folder}{message_id}/" for message_id in self._message_ids} or {folder}
        if sink in self._unavailable_sinks:
            return remaining_urls
        try:
            objects = self._find_selected(sink, everywhere=everywhere)
            remaining_urls = {self._url(sink, payload) for payload in objects}
            self.found |= remaining_urls
            if delete:
                self._delete(sink, objects)
                # A storage may confirm a delete, and keep the object as an old version.
                remaining_urls &= {
                    self._url(sink, payload) for payload in storage.find({payload.message_id for payload in objects})
                }
        except StorageError as error:
            self.errors.setdefault(sink, str(error))
            if error.is_outage:
                self._unavailable_sinks.add(sink)
        return remaining_urls

    def _delete(self, sink: str, objects: list[Payload]) -> None:
        from sinks.large_payloads.storage import StorageError

        undeleted_keys: set[str] = set()
        # Markers go last. Without its marker, a version that cannot be deleted would become visible again.
        for version in sorted((payload.stored for payload in objects), key=lambda version: version.is_marker):
            try:
                if not (version.is_marker and version.key in undeleted_keys):
                    self._storages[sink].delete(version)
            except StorageError as error:  # A locked object must not prevent the other deletes.
                if error.is_outage:
                    raise
                undeleted_keys.add(version.key)
                self.errors.setdefault(sink, str(error))

    def _find_selected(self, sink: str, *, everywhere: bool) -> list[Payload]:
        requested_ids = None if self._selection.message_ids is None else {*self._selection.message_ids}
        origins = {
            _origin_hash(sink, message_id)
            for message_id in requested_ids or self._message_ids
            if message_id.bytes[6:9] == _REQUEUE_MARKER
        }
        if origins:
            searched_ids = None
        elif everywhere:
            searched_ids = requested_ids
        else:
            searched_ids = self._message_ids
        matches = []
        candidates = []
        for payload in self._storages[sink].find(searched_ids):
            verdict = self._match_by_label(payload)
            if verdict is False:
                continue
            is_requested = requested_ids is None or payload.message_id in requested_ids
            if verdict and is_requested:
                matches.append(payload)
            elif payload.message_id in self._message_ids or _origin_hash(sink, payload.message_id) in origins:
                candidates.append(payload)
            elif is_requested and not payload.stored.is_marker:
                self.unlabelled.add(self._url(sink, payload))
        if unchecked_objects := [payload for payload in candidates if self._url(sink, payload) not in self._verdicts]:
            self._match_by_messages(sink, unchecked_objects)
        return matches + [payload for payload in candidates if self._verdicts[self._url(sink, payload)]]

    def _match_by_label(self, payload: Payload) -> bool | None:
        """Return whether an object meets the conditions other than the message_id; None if its name cannot tell."""
        label = payload.label
        selection = self._selection
        if payload.message_id in self._unconditional_ids:
            return True
        if label is None:
            return None
        values = map(json.loads, selection.header_values or ())
        answers = {
            selection.key is None or label.has_key(selection.key),
            selection.header is None or label.has_header(selection.header, values),
            selection.kind is None or label.has_kind(selection.kind),
        }
        # The message is newer than the selection, unless its writer has set created_at.
        if label.created_us >= self._began_us:
            answers.add(None if payload.message_id in self._message_ids else False)
        if False in answers:
            return False
        return None if None in answers else True

    def _match_by_messages(self, sink: str, objects: list[Payload]) -> None:
        """Record for each object whether it belongs to a selected message.

        If several messages share a message_id, the object's hash identifies its message. That works only for an object
        without an envelope or encoding.
        """
        selected_digests = defaultdict[UUID, set[str]](set)
        other_digests = defaultdict[UUID, set[str]](set)
        ids = list({payload.message_id for payload in objects})
        for message_sink, message_id, is_selected, digest in owners(self._database, self._selection, ids):
            if message_sink == sink:
                digests = selected_digests if is_selected else other_digests
                digests[message_id].add(digest)
        ids_matched_by_hash = {
            payload.message_id for payload in objects if payload.sha256 in selected_digests[payload.message_id]
        }
        for payload in objects:
            has_unselected_message = bool(other_digests[payload.message_id])
            # If a hash has identified the selected message's object, any further object may be another message's.
            may_have_other_owner = has_unselected_message or payload.message_id in ids_matched_by_hash
            verdict = None
            if payload.sha256 in other_digests[payload.message_id]:
                verdict = False
            elif payload.sha256 in selected_digests[payload.message_id] or not may_have_other_owner:
                verdict = True
            self._verdicts[self._url(sink, payload)] = verdict

    def _url(self, sink: str, payload: Payload) -> str:
        return f"s3://{self._storages[sink].bucket}/{payload.stored.key}"


def _origin_hash(sink: str, message_id: UUID) -> bytes:
    """Return the hash that all message_ids of one message have in common, however often it was requeued."""
    data = message_id.bytes
    return data[9:] if data[6:9] == _REQUEUE_MARKER else sha256(sink.encode() + data).digest()[:7]


@contextmanager
def open_storages(settings: BaseSettings, sink: str | None) -> Iterator[dict[str, Storage]]:
    """Yield the storages of the sinks that have `large_payloads`, by name. `sink` limits them to one sink.

    Raises:
        ConfigError, UsageError: a sink's `large_payloads` settings are invalid or unusable.
    """
    names = [name for name in settings.sink_names if settings.sources.at("sinks", name, "large_payloads")]
    with ExitStack() as stack:
        selected_sinks = (name for name in names if sink in (None, name))
        yield {name: stack.enter_context(closing(_storage(settings, name))) for name in selected_sinks}


def _storage(settings: BaseSettings, sink: str) -> Storage:
    """Return a sink's storage. The secrets of its broker are not needed."""
    path = ("sinks", sink, "large_payloads")
    sources = settings.sources.copy()
    sources.resolve(path)
    try:
        return open_storage(sources.checked(build(sources, LargePayloads, path)), sink, TIMEOUT_S, patient=True)
    except BadOption as error:
        remedy = f"; run: {install_command(error.extra)}" if isinstance(error, MissingExtra) else ""
        raise UsageError(f"sinks.{sink}.{error}{remedy}") from None
