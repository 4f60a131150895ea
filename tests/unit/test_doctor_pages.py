"""Every finding of `relay doctor` has its section in the manual, and every section and statement has its finding."""

from __future__ import annotations

from functools import cache

from relay.basics.statements import statement_names
from relay.commands.docs import find_text, read_pages, sections
from relay.doctor.checks import CATALOG_TOPICS, TABLE_TOPIC
from relay.doctor.kinds import KINDS
from release.reference.doctor import all_kinds

ALL = all_kinds()


def test_codes_are_unique() -> None:
    assert len({kind.code for kind in ALL}) == len(ALL) > len(KINDS)


def test_each_code_has_its_section_and_each_section_its_code() -> None:
    documented = {
        f"docs/{name}.md#{section.anchor}"
        for name, text in read_pages().items()
        if name.startswith("reference/doctor/") and not name.endswith("/index")
        for section in list(sections(text))[1:]
    }
    assert {kind.page for kind in ALL} == documented


def test_each_section_gives_the_level_of_its_code(monkeypatch) -> None:
    # Each look-up would read and split the whole manual again.
    monkeypatch.setattr("relay.commands.docs.read_pages", cache(read_pages))
    monkeypatch.setattr("relay.commands.docs.sections", cache(lambda text: list(sections(text))))
    for kind in ALL:
        assert kind.when, kind.code
        assert f"**{kind.level.capitalize()}.** {kind.when}" in find_text(kind.code)


def test_each_statement_is_named_as_its_code() -> None:
    names = {name.rpartition("/")[2] for topic in (*CATALOG_TOPICS, TABLE_TOPIC) for name in statement_names(topic)}
    assert names
    assert names <= KINDS.keys()


def test_the_texts_for_the_manual_leave_a_kind_a_tuple_of_five():
    for kind in all_kinds():
        assert tuple(kind) == (kind.code, kind.level, kind.why, kind.fix, kind.page)
