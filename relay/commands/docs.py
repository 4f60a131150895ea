"""`relay docs`: prints the manual that ships with the package."""

import re
from collections.abc import Collection, Iterator
from typing import Final, NamedTuple

import click

from relay.basics.statements import shipped_folder
from relay.commands.output import print_json, print_text
from relay.errors import UsageError

SHORTCUTS: Final = {
    # Several pages end in each of these names.
    "django": "writing/django",
    "kafka": "sinks/kafka",
    "python": "writing/python",
    "sqs": "sinks/sqs",
    # These topics have no page of their own.
    "docker": "operations/deploy#docker",
    "rollback": "migrating/cutover#undo-the-cut-over-roll-back",
    "undo": "migrating/cutover#undo-the-cut-over-roll-back",
}
"""The `PAGE` or `PAGE#ANCHOR` that a word stands for."""

# Code blocks are matched too, so that a comment inside one is not taken for a heading.
_CODE_BLOCK_OR_HEADING: Final = re.compile(r"^ *```(?s:.*?)^ *```$|^(#+) +(.+)$", re.MULTILINE)


class Section(NamedTuple):
    """A heading of a page, with its anchor and its Markdown text, which includes the heading and any subsections."""

    title: str
    anchor: str
    text: str


@click.command()
@click.argument("page", required=False, metavar="[PAGE[#ANCHOR]]")
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
def docs(page: str | None, as_json: bool) -> None:
    """Print a page or section of the manual, as Markdown. Without PAGE, list all pages.

    PAGE is a path from that list (sinks/kafka), its last part (ordering), the code of a doctor finding
    (redis_eviction), or the name of an alert (RelayStuck).
    """
    if page is not None:
        print_text("text", f"{find_text(page)}\n", as_json=as_json)
        return
    titles = {name: next(sections(text)).title for name, text in read_pages().items()}
    if as_json:
        print_json([{"page": name, "title": title} for name, title in titles.items()])
        return
    width = max(map(len, titles))
    for name, title in titles.items():
        click.echo(f"{name:{width}}  {title}")


def read_pages() -> dict[str, str]:
    """Return the Markdown text of every page, by its path below `docs/` without `.md`."""
    folder = shipped_folder("docs")
    return {
        path.relative_to(folder).with_suffix("").as_posix(): path.read_text(encoding="utf-8")
        for path in sorted(folder.rglob("*.md"))
    }


def sections(text: str) -> Iterator[Section]:
    """Yield the sections of a Markdown page, with the anchors that GitHub and the site give them."""
    headings = [match for match in _CODE_BLOCK_OR_HEADING.finditer(text) if match[1]]
    for index, heading in enumerate(headings):
        ends = (later.start() for later in headings[index + 1 :] if len(later[1]) <= len(heading[1]))
        anchor = re.sub(r"[^\w\- ]", "", heading[2].lower()).replace(" ", "-")
        yield Section(heading[2], anchor, text[heading.start() : next(ends, None)].rstrip())


def find_text(reference: str) -> str:
    """Return the page or section that `reference` names, such as `docs/sinks/kafka.md#kafka-errors` or `ordering`.

    Raises:
        UsageError: the reference matches nothing, or more than one page.
    """
    path, _, anchor = reference.strip().lower().partition("#")
    name = re.sub(r"^(\.+/)*(docs/)?|\.md$", "", path)
    name, _, shortcut_anchor = SHORTCUTS.get(name, name).partition("#")
    anchor = anchor or shortcut_anchor
    pages = read_pages()
    named_pages = _matching_pages(name, pages)
    is_one_word = bool(name) != bool(anchor)
    if is_one_word and not named_pages:
        # The code of a finding and the name of an alert are headings, on whichever page.
        matches = {page: text for page in pages if (text := _section_text(pages[page], name or anchor))}
    else:
        matches = {page: text for page in named_pages if (text := _section_text(pages[page], anchor))}
    if not matches and len(named_pages) == 1:
        page = named_pages[0]
        anchors = ", ".join(section.anchor for section in sections(pages[page]))
        raise UsageError(f'the manual has no page or section "{reference}"; the sections of {page} are: {anchors}')
    if not matches:
        raise UsageError(f'the manual has no page or section "{reference}"; to list the pages, run: relay docs')
    if len(matches) > 1:
        raise UsageError(f'"{reference}" matches several pages; choose one of: {", ".join(matches)}')
    return next(iter(matches.values()))


def _matching_pages(name: str, pages: Collection[str]) -> list[str]:
    """Return the page whose path is `name`, or else the pages whose path ends in it."""
    if name in pages:
        return [name]
    return [page for page in pages if page.endswith(f"/{name}")]


def _section_text(page_text: str, anchor: str) -> str | None:
    """Return the text of a section, or None if the page lacks it. An empty anchor stands for the whole page."""
    if not anchor:
        return page_text.rstrip()
    return next((section.text for section in sections(page_text) if section.anchor == anchor), None)
