"""The SQL reader tells names from keywords, and code from comments, as PostgreSQL does."""

import pytest

from relay.adopt.bridge.logged_sql import statement_in
from relay.adopt.bridge.poller_sql import query_clauses, update_clauses
from relay.adopt.libraries.sql_text import conjunction, conjuncts, is_one_expression, names_in, on_one_line, split_at

JOBS = ("public", "jobs")


@pytest.mark.parametrize(
    "item",
    [
        "t.end",
        "t.END",
        "t.case",
        "finished_at as end",
        "f(t.end, t.end)",
        "case when t.end then t.case else 1. end",
        "case when a then (select b as end, c) end",
        "a /* b /* c */ , d */",
    ],
)
def test_a_list_is_split_only_between_its_items(item):
    assert [text for _, text in split_at(f"{item}, {item}, z", ",")] == [item, item, "z"]


def test_an_or_after_a_column_named_end_keeps_its_parentheses():
    assert conjunction(["t.end is null or a", "b"]) == "(t.end is null or a) and b"
    assert conjuncts("a and t.end is null or b") == ["a and t.end is null or b"]


def test_a_qualified_name_is_no_keyword():
    query = "select * from jobs j where j.end < now() and j.user = 'a' and j.or order by j.order limit 5"
    clauses = query_clauses(query, JOBS, lambda columns: "id" in columns)
    assert (clauses["where"], clauses["order"]) == (""""end" < now() and "user" = 'a' and "or\"""", 'by "order"')
    assert (
        update_clauses("update jobs j set a = j.from, b = j.END where id = 1", JOBS)["set"] == 'a = "from", b = "end"'
    )


@pytest.mark.parametrize("comment", ["/* b /* c */ or d */", "/*/* ' */ ( */", "/*/ /**/ /* -- */ */", "/* /*/ */ */"])
def test_a_nested_comment_ends_with_its_outermost_level(comment):
    source = f"a {comment} and '/*' = e -- /*"
    assert (on_one_line(source), names_in(source)) == ("a and '/*' = e", {"a", "and", "e"})
    assert len(conjuncts(source)) == 2
    assert is_one_expression(source)


@pytest.mark.parametrize("source", ["a /* b", "a /* b /* c */", "a /*/", "a " + "/* " * 100_000], ids=range(4))
def test_an_unclosed_comment_is_no_expression(source):
    assert not is_one_expression(source)
    assert not is_one_expression(on_one_line(source))


def test_a_log_line_ends_after_a_nested_comment():
    assert statement_in('Job Load (1ms)  select 1 /* a /* b */ c */  [["LIMIT", 1]]') == "select 1"
