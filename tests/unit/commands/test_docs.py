"""`relay docs`."""

import pytest

from relay.commands.docs import find_text, read_pages, sections
from relay.commands.docs_aliases import ALIASES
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
        ("ordering", "# Ordering by key"),
        ("redis_eviction", "## redis_eviction"),
        ("RelayStuck", "## RelayStuck"),
        # As earlier releases printed them.
        ("docs/monitoring.md#relaystuck", "## RelayStuck"),
        ("docs/doctor/redis/redis_eviction.md", "## redis_eviction"),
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


def test_each_alias_leads_from_a_place_that_is_gone_to_one_that_exists():
    places = {}
    for page, text in read_pages().items():
        places |= {page: text.rstrip()} | {f"{page}#{one.anchor}": one.text for one in reversed([*sections(text)])}
    assert [old for old, new in ALIASES.items() if old in places or new not in places] == []
    assert [old for old, new in ALIASES.items() if find_text(old) != places[new]] == []


def test_a_section_has_its_subsections_and_ignores_comments_in_code():
    first = "## `[a.B]`: c\n\n```sh\n# comment\n```\n\n### Inner"
    found = {one.anchor: one.text for one in sections(f"{first}\n\n## Next\n")}
    assert found == {"ab-c": first, "inner": "### Inner", "next": "## Next"}
