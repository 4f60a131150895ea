"""Tests assert codes and facts, not sentences, because a release may reword any message. `tests/harness/facts.py`
helps."""

import ast
import re
from pathlib import Path

import pytest

from tests.harness.facts import Facts
from tests.harness.patched import ROOT
from tests.harness.source_strings import SOURCES, STATEMENT, texts

SENTENCE_WORDS = 8
QUOTE_WORDS = 5
WORD = re.compile(r"\(?([A-Za-z][a-z']*)\)?[,.:;?]?")
COMMAND = re.compile(r"\b(grant|revoke) .* (to|from)\b")


def words(text):
    """The plain words: no numbers, names in quotes, keys or options."""
    return [found[1] for token in text.split() if (found := WORD.fullmatch(token))]


def phrases(text):
    found = words(text)
    return set(zip(*(found[start:] for start in range(QUOTE_WORDS)), strict=False))


def expectations(node):
    """Every string of a test but its docstrings and the messages of its failures."""
    if isinstance(node, ast.JoinedStr):
        yield node.lineno, "".join(part.value if isinstance(part, ast.Constant) else "0" for part in node.values)
    elif isinstance(node, ast.Constant) and isinstance(node.value, str):
        yield node.lineno, node.value
    elif isinstance(node, ast.Assert):
        yield from expectations(node.test)
    elif not (isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant)):
        for child in ast.iter_child_nodes(node):
            yield from expectations(child)


def pinned(source, ours):
    """The sentences that quote the product. Data and the answers of servers quote none of the phrases in `ours`."""
    return [
        (line, part)
        for line, text in expectations(ast.parse(source))
        if not STATEMENT.search(text) and not COMMAND.search(text)
        for part in re.split(r" \.\.\. |\.\*|\n", text)
        if len(words(part)) >= SENTENCE_WORDS and phrases(part) & ours
    ]


@pytest.mark.system  # Too slow for the core tier.
def test_no_test_pins_a_sentence_of_the_product():
    ours = {phrase for path in SOURCES for _, text in texts(path.read_text()) for phrase in phrases(text)}
    tests = sorted(set((ROOT / "tests").rglob("test_*.py")) - {Path(__file__)})
    assert len(tests) > 100
    found = [
        f"{path.relative_to(ROOT)}:{line}: {text}" for path in tests for line, text in pinned(path.read_text(), ours)
    ]
    assert not found, "Assert the code, or the facts with tests.harness.facts.Facts:\n" + "\n".join(found)


@pytest.mark.parametrize(
    ("source", "is_pinned"),
    [
        ('assert "it is not in the database: run relay apply" in text', True),
        ('assert text == f"sink {name}: it is not in the database: run it"', True),
        ('CASES = [(1, "it is not in the database: run relay apply")]', True),
        ('assert text == Facts("it is not in the database ... run relay apply")', False),
        ('assert found, "it is not in the database: run relay apply"', False),
        ('"""it is not in the database: run relay apply"""', False),
        ('assert sql("select a from b where it is not in the database") == []', False),
        ('assert payload == "a text of the user that has nine words"', False),
    ],
)
def test_a_sentence_is_told_from_facts_sql_and_data(source, is_pinned):
    assert bool(pinned(source, phrases("it is not in the database: run relay apply"))) == is_pinned


@pytest.mark.parametrize(
    ("text", "has_them"),
    [
        ('sink "a" has 2 keys: relay keys blocked', True),
        ('Error:\nsink "a", keys: 2. Run relay keys blocked --all\n', True),
        ('sink "a" has 12 keys: relay keys blocked', False),
        ('sink "a" has 2,000 or 0.2 keys: relay keys blocked', False),
        ('2 keys in sink "a": relay keys blocked', False),
        ('sink "a" is well\nsink "b" has 2 keys: relay keys blocked', False),
        (None, False),
    ],
)
def test_facts_are_whole_in_order_and_in_one_line(text, has_them):
    assert (text == Facts('sink "a" ... 2 ... relay keys blocked')) == has_them
