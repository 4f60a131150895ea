"""Terminal output: tables, progress bars, and escaping of untrusted text. In a pipe, output is plain text."""

from __future__ import annotations

import sys
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from datetime import datetime
from typing import TYPE_CHECKING

import click

if TYPE_CHECKING:
    from rich.table import Table

LONGEST_KEY = 200
"""The maximum number of characters of a message's key that are printed."""
PROGRESS_INTERVAL_S = 5.0
"""Seconds between progress lines when standard error is not a terminal."""
STOPWATCH_DELAY_S = 1.0
"""Seconds until a stopwatch appears."""


def shown(text: str) -> str:
    """Return `text` with control and other unprintable characters escaped, so that it is safe to print."""
    return "".join(char if char.isprintable() else char.encode("unicode_escape").decode() for char in text)


def one_line(text: str) -> str:
    """Return `text` escaped for printing, with each run of whitespace or line breaks replaced by one space."""
    return shown(" ".join(text.split()))


def cut(text: str, longest: int) -> str:
    """Return `text` shortened to at most `longest` characters, with an ellipsis if it was longer."""
    return text if len(text) <= longest else f"{text[: longest - 1]}…"


def shown_key(key: str) -> str:
    """Return a message's key escaped for printing, and shortened to `LONGEST_KEY` characters."""
    return shown(cut(key, LONGEST_KEY))


def counted(number: int, noun: str) -> str:
    """Return a number with its noun in singular or plural: `1 message`, `2,000 messages`."""
    return f"{number:,} {noun}{'' if number == 1 else 's'}"


def timestamp(moment: datetime) -> str:
    """Format a UTC time to the second: `2026-01-31T12:00:00Z`."""
    return moment.isoformat(timespec="seconds").replace("+00:00", "Z")


def print_table(titles: Sequence[str], rows: Sequence[Sequence[str]]) -> None:
    """Print a table with escaped cells on standard output. In a pipe, each row is one aligned, uncut line."""
    rows = [[shown(cell) for cell in row] for row in rows]
    if sys.stdout.isatty():
        # Import rich only here, because output to a pipe does not need it.
        from rich.console import Console
        from rich.text import Text

        table = new_table(titles)
        for row in rows:
            table.add_row(*(Text(cell, overflow="fold") for cell in row))
        Console().print(table)
        return
    # rich would take about 40 times as long for a large listing.
    widths = [max(map(len, column)) for column in zip(titles, *rows, strict=True)]
    for line in [titles, *rows]:
        cells = (cell.ljust(width) for cell, width in zip(line, widths, strict=True))
        click.echo("  ".join(cells).rstrip())


def new_table(titles: Sequence[str]) -> Table:
    """Return an empty rich table with these column titles."""
    from rich import box
    from rich.table import Table

    return Table(*titles, box=box.SIMPLE_HEAD, show_edge=False, padding=(0, 1, 0, 0))


@contextmanager
def progress(label: str, total: int | None) -> Iterator[Callable[[int], None]]:
    """Report progress on standard error: a bar on a terminal, otherwise a line every few seconds.

    Yields a function that takes the number of items finished since its last call. `total` is None if it is unknown.
    """
    if not sys.stderr.isatty():
        yield _progress_lines(label, total)
        return
    # Import rich only here, because output to a pipe does not need it.
    from rich.console import Console
    from rich.progress import BarColumn, MofNCompleteColumn, Progress, TextColumn, TimeRemainingColumn

    columns = (TextColumn("{task.description}", markup=False), BarColumn(), MofNCompleteColumn(), TimeRemainingColumn())
    with Progress(*columns, console=Console(stderr=True), transient=True) as bar:
        task = bar.add_task(label, total=total)
        yield lambda increment: bar.advance(task, increment)


@contextmanager
def stopwatch(label: str) -> Iterator[None]:
    """Count the seconds of a long block on standard error, which must be a terminal. The line is erased at the end."""
    ended = threading.Event()
    started = time.monotonic()

    def count() -> None:
        # Most blocks end sooner, and need neither rich nor a change of the screen.
        if ended.wait(STOPWATCH_DELAY_S):
            return
        from rich.console import Console
        from rich.live import Live
        from rich.text import Text

        with Live(
            get_renderable=lambda: Text(f"{label}: {time.monotonic() - started:,.0f} s"),
            console=Console(stderr=True),
            transient=True,
            # Other threads are using both streams, and standard output may be a pipe.
            redirect_stdout=False,
            redirect_stderr=False,
        ) as live:
            # A signal that ends the process would leave the cursor hidden.
            live.console.show_cursor()
            ended.wait()

    # Show no stopwatch while a progress bar or a live table is on the screen. Both replace `sys.stderr`.
    if sys.stderr is not sys.__stderr__:
        yield
        return
    thread = threading.Thread(target=count, name="stopwatch", daemon=True)
    thread.start()
    try:
        yield
    finally:
        ended.set()
        thread.join()


def _progress_lines(label: str, total: int | None) -> Callable[[int], None]:
    done = 0
    reported_at = time.monotonic()

    def advance(increment: int) -> None:
        nonlocal done, reported_at
        done += increment
        if time.monotonic() - reported_at >= PROGRESS_INTERVAL_S:
            click.echo(f"{label}: {done:,}" + ("" if total is None else f" of {total:,}"), err=True)
            reported_at = time.monotonic()

    return advance
