"""The page of log events: their meanings from the table of codes, and their levels from the calls that log them."""

import ast
import tomllib
from collections.abc import Iterator
from typing import Final, NamedTuple

from release.reference import ROOT, page, table

SOURCE: Final = "relay/telemetry/log_events.toml"
LEVELS: Final = {
    **{f"log.{level}": level for level in ("debug", "info", "warning", "error", "critical")},
    "log.exception": "error",
}
"""The level of an event, by the method that logs it."""
INTRODUCTION: Final = """
The relay logs one line for each event to standard error. By default the lines are JSON, unless standard error is a
terminal. Filter and alert on the field `code`, because a release may reword an event's text but never changes its code:

```console
$ relay run 2>&1 | jq 'select(.code == "message_dead")'
```

Set the format and the level in [`[log]`](configuration.md#log). Lines from a broker's client library have no code.
Celery applications write their events to their own log.

The relay puts no payloads into its log. But with `log_error_text` or the level `debug`, `handler_failed` has the text
of your handler's exception. The reason that a handler gives to `Retry`, `Reject` or `Defer` can also appear in the log.

The relay logs only a limited number of events about outages each minute. If a destination's name depends on the
message's key, events have `(named by key)` in place of the name. `relay status` shows the real name.

## Log codes
"""


class LogCall(NamedTuple):
    """A call in the source that logs an event. `place` is its file and line."""

    place: str
    level: str
    code: str | None


def log_calls() -> Iterator[LogCall]:
    """Yield the calls of the relay and the sinks."""
    for path in [*ROOT.glob("relay/**/*.py"), *ROOT.glob("sinks/**/*.py")]:
        source = path.read_text(encoding="utf-8")
        for node in ast.walk(ast.parse(source)) if "log." in source else ():
            if isinstance(node, ast.Call) and (level := LEVELS.get(ast.unparse(node.func))):
                given = {one.arg: ast.literal_eval(one.value) for one in node.keywords if one.arg in ("code", "extra")}
                yield LogCall(f"{path.relative_to(ROOT)}:{node.lineno}", level, given.get("extra", given).get("code"))


def meanings() -> dict[str, dict[str, str]]:
    """Return the meaning of each event, by area and code."""
    return tomllib.loads((ROOT / SOURCE).read_text(encoding="utf-8"))


def files() -> dict[str, str]:
    calls = list(log_calls())
    blocks = [INTRODUCTION]
    for area, events in meanings().items():
        rows = [
            (f"`{code}`", ", ".join(sorted({call.level for call in calls if call.code == code})), meaning)
            for code, meaning in events.items()
        ]
        blocks += [f"**{area}**", table(("code", "level", "meaning"), rows)]
    return {"docs/reference/log-events.md": page("Logging and log events", f"`{SOURCE}`", blocks)}
