"""The sections that the relay writes give the same values when it reads them."""

import tomllib

import pytest

from relay.adopt.planning.toml_text import section
from relay.errors import UsageError


@pytest.mark.parametrize("text", ["\x7f", "\x1b", "".join(map(chr, range(0xA0))), "é\u2028😀", "a.b", ""], ids=ascii)
def test_any_text_can_be_a_key_a_value_and_a_comment(text):
    keys = {text: text, "nested": {text: [text, {text: text}], "empty": {}}, "last": True}
    assert tomllib.loads(section("adopt.jobs", keys, {text: text, "nested": text})) == {"adopt": {"jobs": keys}}


def test_a_null_from_json_is_a_usage_error():
    with pytest.raises(UsageError, match="null"):
        section("adopt.jobs", {"done": {"finished_at": None}})


def test_each_setting_takes_one_line_in_the_style_of_the_manual():
    keys = {"done": {"at": "now()", "by": {"sql": "1"}}, "order": ("id", {"sql": "n"}), "on": False, "share": 1.5}
    assert section("adopt.jobs", keys, {"on": "Two\nlines."}).splitlines() == [
        "[adopt.jobs]",
        'done = { at = "now()", by = { sql = "1" } }',
        'order = ["id", { sql = "n" }]',
        "on = false  # Two lines.",
        "share = 1.5",
    ]
