"""The site's redirects, from the aliases of `relay docs`."""

from __future__ import annotations

from relay.commands.docs_aliases import ALIASES


def files() -> dict[str, str]:
    lines = [
        "# A part of mkdocs.yml. `make reference` generates it from relay/commands/docs_aliases.py.",
        "plugins:",
        "  redirects:",
        "    redirect_maps:",
    ]
    for old, new in ALIASES.items():
        # The redirect of a page appends the visitor's anchor, even to a target that has one already.
        target = new if "#" in old else new.partition("#")[0]
        lines.append(f"      {_link(old)}: {_link(target)}")
    return {"release/redirects.yml": "\n".join(lines) + "\n"}


def _link(place: str) -> str:
    page, separator, anchor = place.partition("#")
    return f"{page}.md{separator}{anchor}"
