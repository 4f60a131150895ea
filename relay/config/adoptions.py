"""`[adopt.NAME]` and `[cutover.NAME]`: another library's queue whose jobs the relay moves, and its cut-over."""

from __future__ import annotations

import json
from typing import Annotated, Any, Literal

from pydantic import BaseModel, Field, SerializeAsAny

from relay.config.key_paths import nearest
from relay.config.registry import LIBRARIES, installed, load_library
from relay.config.sources import Sources
from relay.config.types import NAME, Count, CountOrZero, Frozen, Size
from relay.config.validation import build, fields_of, plug_in, respell
from relay.errors import UsageError
from sinks.base import BadOption
from sinks.quantities import Seconds

Identifier = Annotated[str, Field(min_length=1, max_length=63)]
Text = Annotated[str, Field(min_length=1)]


class AdoptKeys(Frozen):
    """The keys that every `[adopt.NAME]` has."""

    library: Annotated[str, Field(description="a library")]
    schema_: Identifier | None = Field(default=None, alias="schema")
    table: Identifier | None = None
    queues: tuple[Text, ...] | None = None
    kinds: tuple[Text, ...] | None = None
    """Patterns of the kinds to move, as in a route; None: all."""
    sink: str | None = None
    """The sink that all jobs go to; None: the routes choose it."""
    ahead: Count = 1000
    """The maximum number of the adoption's messages that may wait in the outbox."""
    scheduled: Literal["due", "now"] = "due"
    otherwise: Literal["leave", "raw"] = "leave"
    """What to do with a job that cannot be translated: "leave" it in its table, or send its body "raw", as bytes."""
    stay_if: tuple[Identifier, ...] = ()
    """Names of columns of the source table. A job with a value in one of them is skipped."""
    native_workers: Literal["stop", "remain"] = "stop"
    """Whether legacy workers "stop" or "remain" after the cut-over.

    If they remain, skipped jobs do not block `relay cutover finish`, and the gates `quiet` and `deployed` are off.
    """
    shared_rate: CountOrZero = 500
    """The most jobs per second that one relay takes while legacy workers run; 0: no limit.

    Jobs with a head start do not count.
    """
    batch_messages: Count = 200
    batch_bytes: Size = 4 * 2**20
    message_bytes: Size = 64 * 2**20


class Gates(Frozen):
    """`[cutover.NAME.gates]`: the conditions for `relay cutover finish`. 0 turns off `verified`, `quiet`, `horizon`."""

    verified: Seconds = 86_400.0
    """The period in seconds that clean runs of `relay verify` must cover without a gap, at the current share."""
    quiet: Seconds = 86_400.0
    """Seconds for which no client other than relays may have used the source table; 0 turns this gate off."""
    horizon: Seconds = 0.0
    """Seconds from now within which no scheduled job of the source table may become due; 0 turns this gate off."""
    lag: Seconds = 0.0
    """Seconds that a job in the source table may have been due without blocking `relay cutover finish`.

    With 0, no job may be due. A higher value allows for applications that still write there.
    """
    deployed: bool = True
    """If true, every client of the source table must have reconnected since the last change of share."""


class CutoverSettings(Frozen):
    """The settings of one `[cutover.NAME]` section, which makes the adoption NAME gradual."""

    shadow: Literal["apart", "marked"] = "apart"
    """"apart": shadow copies go to separate destinations. "marked": they only carry the header `relay.shadow`."""
    head_start: Seconds = 3.0
    """The most seconds for which a new job in the relay's share is hidden from legacy workers; 0: no head start."""
    gates: Gates = Gates()


class AdoptionSettings(AdoptKeys):
    """One validated `[adopt.NAME]`, with its library's adapter and its cut-over settings."""

    name: str = Field(exclude=True)
    options: SerializeAsAny[BaseModel]
    at: Any = Field(exclude=True, repr=False)
    """The adapter for this adoption's source table: an instance of `relay.adopt.library.Library`.

    Its type is `Any`, because this package may not import that one.
    """
    cutover: CutoverSettings | None = Field(default=None, exclude=True)
    """The `[cutover.NAME]` settings. If they exist, no job moves until `relay cutover set` gives a share."""

    @property
    def head_start(self) -> float:
        """The cut-over's `head_start` in seconds; 0 without a cut-over."""
        return 0.0 if self.cutover is None else self.cutover.head_start


def read_adoption(sources: Sources, name: str) -> AdoptionSettings | None:
    """Return the settings of `[adopt.NAME]` and its `[cutover.NAME]`, or None if they cannot be built.

    Problems are recorded in `sources`, not raised. There may be some even if settings are returned.
    """
    path = ("adopt", name)
    if not NAME.fullmatch(name):
        expected = 'a name of 1 to 63 characters from a-z, 0-9, "_" and "-"'
        sources.problem(path, expected, json.dumps(name, ensure_ascii=False))
    sources.resolve(path)
    respell(sources, (*path, "library"), installed(LIBRARIES))
    fields = fields_of(AdoptKeys)
    keys = build(sources, AdoptKeys, path, only=fields)
    sinks = list(sources.at("sinks") or ())
    if keys is not None and keys.sink is not None and keys.sink not in sinks:
        sources.problem((*path, "sink"), f"a configured sink ({nearest(keys.sink, sinks)})")
    library = plug_in(sources, (*path, "library"), load_library)
    if library is None:
        return None
    options = build(sources, library.Options, path, besides=fields)
    cutover = build(sources, CutoverSettings, ("cutover", name)) if sources.at("cutover", name) is not None else None
    if cutover is not None and keys is not None and keys.sink is None:
        sources.problem((*path, "sink"), "a configured sink, as there is a cut-over of this adoption")
    if keys is None or options is None:
        return None
    sink_type = sources.at("sinks", keys.sink, "type") if keys.sink is not None else None
    if (
        keys.sink is not None
        and sink_type in ("rabbitmq", "sqs")
        and sources.at("sinks", keys.sink, "envelope") == "celery"
    ):
        sink_type = "celery"
    try:
        at = library.at(keys.schema_, keys.table, sink_type, options)
    except BadOption as error:
        sources.problem((*path, error.name), error.expected)
        return None
    return AdoptionSettings(**keys.model_dump(by_alias=True), name=name, options=options, at=at, cutover=cutover)


def default_adoption(library: str) -> AdoptionSettings:
    """Return an adoption of `library` with the default value for every key.

    Raises:
        UnknownPlugIn, PlugInError: from `load_library`.
        UsageError: the library has required keys.
    """
    found = load_library(library)
    try:
        options = found.Options()
        return AdoptionSettings(library=library, name=library, options=options, at=found.at(None, None, None, options))
    except ValueError as error:
        raise UsageError(
            f'the library {library} has required keys: configure [adopt.NAME] with library = "{library}", and use NAME'
        ) from error


def usable_adoption(sources: Sources, name: str) -> AdoptionSettings:
    """Return the validated settings of `[adopt.NAME]`. Raises `ConfigError` with all its problems."""
    return sources.checked(read_adoption(sources, name))
