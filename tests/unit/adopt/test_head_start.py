"""The installed trigger is compared with a new one by its code."""

import pytest

from relay.adopt.libraries.sql_text import code_tokens


def test_comments_and_white_space_do_not_count():
    assert code_tokens("-- it's old\nselect  a -- \"one\n from b\n") == code_tokens("-- new\nselect a\nfrom b")


@pytest.mark.parametrize(
    "text", ["'a -- {}'", "'a''\n-- {}'", '"a -- {}"', r"E'a\' -- {}'", r"'a\', '-- {}'", "a - -{}"]
)
def test_strings_and_names_count_even_if_they_look_like_comments(text):
    assert code_tokens(text.format(1)) != code_tokens(text.format(2))
