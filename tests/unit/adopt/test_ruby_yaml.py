"""What Ruby's YAML becomes, without loading any of it. The documents here are Psych's own;
`tests/integration/adopt/test_ruby_yaml_real.py` lets a real Ruby write any number of others.

Everything that Ruby would load as an object, and everything that is large only once it is written out, is refused. The
same could be true of tags in a key, of an anchor behind a tag, and of a document after the first: each has a test.
"""

from __future__ import annotations

import contextlib

import pytest
import yaml
from hypothesis import given
from hypothesis import strategies as st

from relay.adopt.libraries.ruby.ruby_yaml import DEEPEST, LARGEST, Unreadable, class_of, read_object

NAME = "Wrapper"
HEAD = f"--- !ruby/object:{NAME}\nd:\n"


def read(text: str) -> object:
    """What is under `d`."""
    return read_object(HEAD + text, NAME).attributes["d"]


@pytest.mark.parametrize(
    ("text", "value"),
    [
        ("", None),
        ("  a: ''\n  b:\n  c: true\n  d: 'true'\n", {"a": "", "b": None, "c": True, "d": "true"}),
        ('  "y": "y"\n  N: No\n', {"y": "y", "N": False}),
        (
            "- 1.0\n- 1.0e+20\n- 1.0e-05\n- -0.0\n- 5.0e-324\n- 123456789.12345679\n",
            [1.0, 1e20, 1e-5, -0.0, 5e-324, 123456789.12345679],
        ),
        ("- 1\n- -5\n- 1000000000000000000000000000000\n", [1, -5, 10**30]),
        (
            "- '010'\n- '1_000'\n- '2020-01-01'\n- '12:30'\n- \":sym\"\n- \"~\"\n",
            ["010", "1_000", "2020-01-01", "12:30", ":sym", "~"],
        ),
        ("- 2021-02-30\n- 2100-02-29\n- 0000-00-00\n", ["2021-02-30", "2100-02-29", "0000-00-00"]),
        ("- 0000-00-00 00:00:00\n- 2021-01-01 25:00:00\n", ["0000-00-00 00:00:00", "2021-01-01 25:00:00"]),
        ("- 1e5\n- 1.5e5\n- 2020-1\n- v1.0\n- a:b\n- -x\n", ["1e5", "1.5e5", "2020-1", "v1.0", "a:b", "-x"]),
        (
            '- |\n  a\n  b\n- |-\n  a\n\n  b\n- "\\0"\n- "\\N\\L\\uFEFF\\U0001F600"\n',
            ["a\nb\n", "a\n\nb", "\0", "\x85\u2028\ufeff😀"],
        ),
        ("- !!str '<<'\n- !binary |-\n  Y2Fmw6k=\n", ["<<", "café"]),
        ("  !!str '<<': 1\n", {"<<": 1}),
        ("- &1\n  k: 1\n- *1\n", [{"k": 1}, {"k": 1}]),
        ("- !ruby/hash:ActiveSupport::HashWithIndifferentAccess\n  a: 1\n", [{"a": 1}]),
    ],
)
def test_plain_values(text: str, value: object) -> None:
    assert repr(read(text)) == repr(value)


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("- !ruby/object:Order\n  id: 1\n", "a value of !ruby/object:Order"),
        ("- !ruby/object:BigDecimal 18:0.1e1\n", "a value of !ruby/object:BigDecimal"),
        ("- &1 !ruby/struct:Plain\n  id: 1\n", "a value of !ruby/struct:Plain"),
        ("  ? !ruby/class 'Kernel'\n  : 1\n", "a value of !ruby/class"),
        ("- !ruby/array:Evil\n  - 1\n", "a value of !ruby/array:Evil"),
        ("- !!python/object/apply:os.system [id]\n", "a value of tag:yaml.org,2002:python/object/apply:os.system"),
        ("- !!float '1'\n", "a value of tag:yaml.org,2002:float"),
        ("- :symbol\n", "a symbol"),
        ("- 2026-02-28\n", "a date"),
        ("- 2024-02-29\n", "a date"),
        ("- 1500-02-29\n", "a date"),
        ("- 2021-02-30 24:00:00\n", "a time"),
        ("- 2026-02-28 01:02:03.000000000 Z\n", "a time"),
        ("- .inf\n", "a number in another notation"),
        ("- 0x1f\n", "a number in another notation"),
        ("- 1_000\n", "a number in another notation"),
        ("- 12:30\n", "a number in another notation"),
        ("- 1.0e+999\n", "a number in another notation"),
        ("  1: a\n", "a key that is no text"),
        ("  [a]: 1\n", "a key that is no text"),
        ("  <<: {a: 1}\n", "a merge of hashes"),
        ("- &1 [*1]\n", "an alias"),
        ("- *1\n", "an alias"),
        ("- !binary |-\n  //4=\n", "no UTF-8"),
        ("- !binary |-\n  x\n", "no UTF-8"),
        ("- !binary é\n", "no UTF-8"),
        pytest.param(
            "- &a0 x\n" + "".join(f"- &a{n + 1} {'[' * 90}*a{n}{']' * 90}\n" for n in range(20)),
            "100 levels",
            id="deep by aliases",
        ),
        ("- 1\n--- 2\n", "expected one document"),
        ("- '\n", "no YAML of Ruby"),
        ("- \0\n", "no YAML of Ruby"),
        ("- \ud800\n", "no YAML of Ruby"),
    ],
)
def test_anything_else_is_refused(text: str, reason: str) -> None:
    with pytest.raises(Unreadable) as error:
        read(text)
    assert reason in str(error.value)


@pytest.mark.parametrize(
    "text",
    [
        "",
        "--- 1\n",
        "--- []\n",
        "--- {}\n",
        "--- !ruby/object:Other {}\n",
        "- a\n",
        f"--- !ruby/class '{NAME}'\n",
        "%TAG ! tag:ruby:\n" + HEAD,
    ],
)
def test_another_document_is_refused(text: str) -> None:
    with pytest.raises(Unreadable):
        read_object(text, NAME)


@pytest.mark.parametrize(
    "text",
    [
        "  a0: &a0 [x,x,x,x,x,x,x,x,x]\n"
        + "".join(f"  a{n}: &a{n} [{','.join([f'*a{n - 1}'] * 9)}]\n" for n in range(1, 30)),
        f"- &a {'y' * (LARGEST // 2)}\n- [*a,*a,*a]\n",
        "- " + "[" * LARGEST,
        "  " + "- " * (DEEPEST + 1),
        "  " + "a: {" * 10 + "{a: " * (LARGEST // 8),
        "  " + "? " * (LARGEST // 4),
        "- " + "1" * (LARGEST // 2),
        "- " + "x" * LARGEST,
        "- [" + "x " * (LARGEST // 4),
    ],
    ids=["many laughs", "a long text often", "[[[", "- - -", "{a: {a:", "? ? ?", "digits", "too large", "no comma"],
)
def test_a_hostile_document_costs_little(text: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """Few of its events are parsed. Work that grew with the square of a scalar's length would outlast the test."""
    parse, events = yaml.parse, []

    def counted(*arguments, **options):
        for event in parse(*arguments, **options):
            events.append(event)
            assert len(events) < 3 * DEEPEST
            yield event

    monkeypatch.setattr(yaml, "parse", counted)
    with pytest.raises(Unreadable):
        read(text)
    assert events or len(text) > LARGEST


@given(st.text())
def test_any_text_is_read_or_refused(text: str) -> None:
    for document in (text, HEAD + text, HEAD + "  a: " + text):
        with contextlib.suppress(Unreadable):
            read_object(document, NAME)


ALPHABET = st.sampled_from(
    [*"-:[]{},?!&*#|>'\"%@` \n\t019ax.~<_", "!ruby/object:", "<<", "- ", ": ", "\\x", "---", "..."]
)


@given(st.lists(ALPHABET).map("".join))
def test_any_yaml_is_plain_values_or_refused(text: str) -> None:
    try:
        values = [read(text)]
    except Unreadable:
        return
    while values:
        value = values.pop()
        assert isinstance(value, (str, int, float, bool, list, dict, type(None)))
        values.extend(value.values() if isinstance(value, dict) else value if isinstance(value, list) else ())


@pytest.mark.parametrize(
    ("text", "name"),
    [
        ("--- !ruby/object:Delayed::PerformableMethod\nobject: !ruby/object:Order\n", "Delayed::PerformableMethod"),
        ("--- !ruby/struct:Plain\nnumber: 1\n", "Plain"),
        ("--- !ruby/ActiveRecord:Story\nattributes:\n", "Story"),
        ("--- 1\n", ""),
        ("---\na: !ruby/object:Order {}\n", ""),
        ("", ""),
    ],
)
def test_class_of_an_object(text: str, name: str) -> None:
    assert class_of(text) == name
