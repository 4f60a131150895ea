"""The `[watchdog]` section. Relays that do not run the watchdog do not read it, and need none of its secrets."""

from typing import Annotated, Final, Literal

from pydantic import Field

from relay.config.sources import Sources
from relay.config.types import Frozen, Seconds, Url
from relay.config.validation import build, build_one_key

SECTION: Final = ("watchdog",)

Pattern = Annotated[str, Field(min_length=1)]
"""A pattern for a name, in which `*` stands for any run of characters and `?` for one."""


class Rule(Frozen):
    """The first rule that matches a session sets that session's limit.

    In a pattern, `*` matches any characters, and `?` matches one character.
    """

    limit: Seconds
    """The longest time for which a matching session may block vacuum."""
    role: Pattern = "*"
    """A pattern for the role that logged in."""
    application: Pattern = "*"
    """A pattern for `application_name`. A session chooses that name itself."""
    state: Literal["any", "active", "idle in transaction"] = "any"
    """The session's state. An `"active"` session is running a statement."""
    database: Pattern | None = None
    """A pattern for the session's database. The default is the outbox's, as others may belong to other people."""


class WatchdogSettings(Frozen):
    """The watchdog ends database sessions that block vacuum for too long. See docs/operations/vacuum.md."""

    dry_run: bool = True
    """If true, the watchdog only reports sessions. If false, it terminates them."""
    with_run: bool = False
    """If true, `relay run` also runs the watchdog."""
    interval: Seconds = 10.0
    """The time between two checks of the sessions."""
    url: Url | None = None
    """The connection to the outbox's database, with the watchdog's role. The default is `database.url`."""
    standbys: tuple[Url, ...] | None = None
    """The connections to the standbys, with the watchdog's role. The default is `database.standbys`."""
    spare: tuple[Pattern, ...] = ()
    """Patterns of the database roles whose sessions the watchdog never ends."""
    rules: tuple[Rule, ...] = Field(default=(), description='a list of tables such as [{ role = "app", limit = "5m" }]')
    """The rules, in order. The watchdog needs at least one rule to run."""


def read_watchdog(sources: Sources) -> WatchdogSettings | None:
    """Return `[watchdog]` with its `${…}` references resolved, or None if it cannot be built.

    Problems are recorded in `sources`, not raised.
    """
    sources.resolve(SECTION)
    settings = build(sources, WatchdogSettings, SECTION)
    if settings and settings.with_run and not sources.at(*SECTION, "rules"):
        sources.problem((*SECTION, "with_run"), "true only with [[watchdog.rules]]")
    return settings


def load_watchdog(sources: Sources) -> WatchdogSettings:
    """Return the validated `[watchdog]` section. `sources` is not changed.

    Raises:
        ConfigError: lists every problem of the section.
    """
    scratch = sources.copy()
    return scratch.checked(read_watchdog(scratch))


def runs_with_relay(sources: Sources) -> bool:
    """Return whether `relay run` also runs the watchdog (`watchdog.with_run`). No other key or secret is read.

    Raises:
        ConfigError: the value is not a boolean.
    """
    return build_one_key(sources, WatchdogSettings, SECTION, "with_run").with_run
