"""`relay docs`."""

import pytest

from relay.commands.docs import SHORTCUTS, find_text, read_pages, sections
from tests.harness.cli import call


def test_every_page_is_listed_with_its_title(capsys):
    assert call("docs") == 0
    titles = dict(line.split(maxsplit=1) for line in capsys.readouterr().out.splitlines())
    assert titles.keys() == read_pages().keys()
    assert titles["sinks/kafka"] == "Kafka sink"


@pytest.mark.parametrize(
    ("reference", "heading"),
    [
        ("sinks/kafka", "# Kafka sink"),
        ("docs/sinks/kafka.md", "# Kafka sink"),
        ("../sinks/kafka.md#kafka-errors", "## Kafka errors"),
        ("kafka#kafka-errors", "## Kafka errors"),
        ("#kafka-errors", "## Kafka errors"),
        ("ordering", "# Ordering by key"),
        ("redis_eviction", "## redis_eviction"),
        ("RelayStuck", "## RelayStuck"),
        ("docker", "## Docker"),
    ],
)
def test_a_page_or_section_is_printed(reference, heading, capsys):
    assert call("docs", reference) == 0
    assert capsys.readouterr().out.startswith(f"{heading}\n")


@pytest.mark.parametrize(
    ("reference", "error"),
    [
        ("", "no page"),
        ("../README.md", "no page"),
        ("ordering#nothing", "no page"),
        ("ordering#nothing", "ordering-by-key"),
        ("nats", "sinks/nats"),
    ],
)
def test_an_unknown_or_ambiguous_reference_is_a_usage_error(reference, error, capsys):
    assert call("docs", reference) == 2
    assert error in capsys.readouterr().err


def test_each_shortcut_leads_to_its_page_or_section():
    places = {}
    for page, text in read_pages().items():
        places |= {page: text.rstrip()} | {f"{page}#{one.anchor}": one.text for one in reversed([*sections(text)])}
    assert [word for word, place in SHORTCUTS.items() if find_text(word) != places[place]] == []


def test_a_section_has_its_subsections_and_ignores_comments_in_code():
    first = "## `[a.B]`: c\n\n```sh\n# comment\n```\n\n### Inner"
    found = {one.anchor: one.text for one in sections(f"{first}\n\n## Next\n")}
    assert found == {"ab-c": first, "inner": "### Inner", "next": "## Next"}
