"""The documents agree with each other, with the tree, and with the code."""

from __future__ import annotations

import re
import tomllib
from collections.abc import Iterator
from pathlib import Path

import pytest

from relay.basics.statements import statement, statement_names
from relay.cli import COMMANDS
from release.command_reference import with_commands
from release.reference.log_events import log_calls, meanings
from tests.harness.cli import call
from tests.harness.markdown import BLOCK, LINK, leads_somewhere, prose
from tests.unit.configured import write

ROOT = Path(__file__).parents[2]
DOCUMENTS = [ROOT / name for name in ("README.md", "CONTRIBUTING.md", "CHANGELOG.md")] + sorted(
    ROOT.glob("docs/**/*.md")
)

REFERENCE = re.compile(r"(?:(?<![\w/])docs/|relay docs (?=\S+\.md))([\w/-]++(?:\.md)?+(?:#[\w-]+)?)(?![#{])")
NAME = re.compile(r"`([\w./*-]+(?:\.(?:py|sql|lua|toml|md)|/))`")


def called(document: Path) -> str:
    return str(document.relative_to(ROOT))


def links() -> Iterator[tuple[Path, str]]:
    for document in DOCUMENTS:
        for link in LINK.findall(prose(document)):
            if "://" not in link:
                yield document, link


def test_every_link_leads_somewhere() -> None:
    found = list(links())
    assert found
    assert [(called(document), link) for document, link in found if not leads_somewhere(document, link)] == []


def test_every_page_can_be_reached_from_the_readme() -> None:
    reached, new, found = set(), {ROOT / "README.md"}, list(links())
    while new:
        reached |= new
        new = {(document.parent / link.partition("#")[0]).resolve() for document, link in found if document in new}
        new -= reached
    assert set(ROOT.glob("docs/**/*.md")) <= reached


def test_no_link_leaves_the_manual() -> None:
    """The site and the package have only docs/."""
    manual = ROOT / "docs"
    targets = {(document.parent / link).resolve() for document, link in links() if manual in document.parents}
    assert [target for target in targets if not target.is_relative_to(manual)] == []


def test_the_navigation_links_to_every_page() -> None:
    listed = re.findall(r": (\S+\.md)$", (ROOT / "mkdocs.yml").read_text(), re.MULTILINE)
    assert {ROOT / "docs" / page for page in listed} == set(ROOT.glob("docs/**/*.md"))


def configurations() -> Iterator[object]:
    for document in DOCUMENTS:
        for number, (language, text) in enumerate(BLOCK.findall(document.read_text())):
            if language == "toml":
                yield pytest.param(text, id=f"{called(document)}-{number}")


@pytest.mark.parametrize("text", list(configurations()))
def test_configuration_is_right(text: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    parts = tomllib.loads(text)
    if "sinks" not in parts:
        return  # a part of one, such as a few routes
    if "database" not in parts:
        monkeypatch.setenv("RELAY_DATABASE_URL", "postgresql://relay@db/app")
    for variable in re.findall(r"\$\{(\w+)\}", text):
        other = "redis://redis:6379/0" if variable == "REDIS_URL" else "something or other"
        monkeypatch.setenv(variable, "whsec_" + "A" * 32 if "WEBHOOK" in variable else other)
    assert call("--config", str(write(tmp_path, text)), "config", "check") == 0


def test_every_command_is_documented() -> None:
    text = with_commands((ROOT / "docs/reference/cli.md").read_text())
    assert [name for name in [*COMMANDS, "dead requeue"] if f"## relay {name}\n" not in text] == []


def test_every_reference_from_the_code_leads_somewhere() -> None:
    """Error messages, alerts and comments name pages as `docs/PAGE.md` or `relay docs PAGE.md`."""
    suffixes = {".py", ".sql", ".lua", ".toml", ".yml", ".json", ".html"}
    files = [path for top in ("relay", "sinks", "sql") for path in (ROOT / top).rglob("*") if path.suffix in suffixes]
    found = [(called(path), link) for path in files for link in REFERENCE.findall(path.read_text())]
    assert found
    assert [one for one in found if not leads_somewhere(ROOT / "docs/index.md", one[1])] == []


def test_every_log_event_has_a_documented_code() -> None:
    """People filter and alert by it. The same goes for one in the documentation that nothing logs any more."""
    documented = [code for events in meanings().values() for code in events]
    calls = list(log_calls())
    assert calls
    assert [call.place for call in calls if call.code not in documented] == []
    assert sorted(documented) == sorted({call.code for call in calls})


def named(text: str) -> Iterator[Path]:
    """The files and folders that a text names; a bare name is in the folder of the one before it in its item."""
    for block in re.split(r"\n(?=\||- |\d+\. |\n)", text):
        folder = ROOT
        for name in NAME.findall(block):
            if "NAME" in name:
                continue
            found = list(ROOT.glob(name) if "/" in name else folder.glob(name)) or list(ROOT.glob(name))
            assert found, f"{name}: there is no such file"
            yield from found
            folder = found[0] if name.endswith("/") else found[0].parent


def test_the_files_that_pages_for_contributors_name_exist() -> None:
    pages = [ROOT / "CONTRIBUTING.md", *ROOT.glob("docs/internals/*.md")]
    assert [path for page in pages for path in named(page.read_text())]


@pytest.mark.parametrize("name", statement_names("admin/status_checks"))
def test_troubleshooting_has_the_words_of_each_check(name):
    table = (ROOT / "docs/operations/troubleshooting.md").read_text().partition("| the line says |")[2].split("\n\n")[0]
    words = [word for line in table.splitlines()[2:] for word in re.findall(r"`(.+?)`", line.split(" | ")[0])]
    for part in re.split(r"(?m)^ ?union all$", re.sub(r"--.*", "", statement(name))):
        assert any(word in part for word in words)
