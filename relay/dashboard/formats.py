"""The Jinja environment, and its filters for numbers, times and untrusted text."""

from datetime import UTC, datetime
from importlib.metadata import version
from pathlib import Path
from typing import Any, Final
from urllib.parse import quote, urlencode

from jinja2 import Environment, FileSystemLoader, StrictUndefined

from relay.runtime.terminal import cut, one_line, shown, timestamp
from relay.telemetry.stats import SinkStats

FOLDER: Final = Path(__file__).parent
HTMX: Final = "htmx-2.0.11.min.js"
"""The unmodified `dist/htmx.min.js` of the npm package `htmx.org`."""
HTMX_INTEGRITY: Final = "sha384-2OatzQy1H+Zd/IIrjr1TcuDGqLXeHhbooAyJY1KdQMKnr4LZ22k31GBLdYKHmVjg"


def templates() -> Environment:
    """Return the Jinja environment. It escapes every value, and no template marks one as safe."""
    environment = Environment(
        loader=FileSystemLoader(FOLDER / "templates"),
        autoescape=True,
        undefined=StrictUndefined,
        auto_reload=False,
        trim_blocks=True,
        lstrip_blocks=True,
    )
    environment.filters.update(text=text, number=number, span=span, since=since, timestamp=timestamp, moment=moment)
    environment.filters.update(shown=shown, about=about, about_span=about_span)
    environment.globals.update(amount=amount, zip=zip, htmx=HTMX, htmx_integrity=HTMX_INTEGRITY)
    environment.globals.update(version=version("outbox-relay"))
    return environment


def link(path: str, /, **query: Any) -> str:
    """Return `path`, URL-quoted, with `query` as its query string. Values that are None or empty are left out."""
    params = {name: value for name, value in query.items() if value is not None and value != ""}
    return quote(path) + (f"?{urlencode(params)}" if params else "")


def text(value: Any, longest: int = 200) -> str:
    """Format a value on one line, cut to `longest` characters. Invisible characters are escaped: those that reverse the
    direction of text could fake a cell."""
    return "" if value is None else one_line(cut(str(value), longest))


def number(value: float | None) -> str:
    """Format a number for people: `1,234`, `0.25`."""
    if value is None:
        return "–"
    return f"{value:,.0f}" if abs(value) >= 10 or value == int(value) else f"{value:.2g}"


def rounded(value: float) -> str:
    """Format a number with two significant digits: `0.25`, `950`, `210k`, `1.2M`."""
    value = float(f"{value:.2g}")
    unit, suffix = next((scale for scale in ((1e9, "G"), (1e6, "M"), (1e3, "k")) if value >= scale[0]), (1, ""))
    return f"{value / unit:g}{suffix}"


def about(value: float | None) -> str:
    """Format an estimate: `≈210k`."""
    return "–" if value is None else f"≈{rounded(value)}"


def amount(stats: SinkStats, name: str) -> str:
    """Format the count or age `name` of a sink's stats. An estimate is rounded, and an unknown value is `?`."""
    value = getattr(stats, name)
    if name in stats.uncounted:
        return "?"
    if name == "oldest_due_seconds":
        format_span = about_span if name in stats.inexact else span
        return format_span(value or None)
    return number(value) if stats.is_exact(name) else about(value)


def about_span(seconds: float | None) -> str:
    """Format an estimated duration: `≈12 ms`."""
    return "–" if seconds is None else f"≈{span(seconds)}"


def span(seconds: float | None) -> str:
    """Format a duration in the largest unit of which there are at least two: `12 ms`, `90 s`, `47 h`."""
    if seconds is None:
        return "–"
    for unit, length in (("d", 86_400), ("h", 3_600), ("min", 60), ("s", 1)):
        if seconds >= 2 * length:
            return f"{seconds / length:,.0f}\N{NO-BREAK SPACE}{unit}"
    if seconds >= 1:
        return f"{seconds:.2g}\N{NO-BREAK SPACE}s"
    return f"{seconds * 1000:,.0f}\N{NO-BREAK SPACE}ms" if seconds > 0 else "0\N{NO-BREAK SPACE}s"


def moment(seconds: float) -> datetime:
    """Convert seconds since 1970 to a time in UTC."""
    return datetime.fromtimestamp(seconds, UTC)


def since(time: datetime) -> str:
    """Format a time relative to now: `3 min ago`, `in 2 h`. For display only, since it uses the dashboard's clock."""
    seconds = (datetime.now(UTC) - time).total_seconds()
    if abs(seconds) < 2:
        return "now"
    return f"{span(seconds)} ago" if seconds > 0 else f"in {span(-seconds)}"
