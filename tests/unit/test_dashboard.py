"""The dashboard's parts that need no server."""

from __future__ import annotations

import base64
import hashlib
import json
from pathlib import Path
from typing import Any

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from relay.config.dashboard import runs_with_relay
from relay.config.effective import load_effective
from relay.config.load import load, load_usable
from relay.dashboard.formats import FOLDER, HTMX, HTMX_INTEGRITY, about
from relay.dashboard.masks import indented, masked, paths_under
from relay.dashboard.plots import plots
from relay.dashboard.server import Server
from relay.errors import ConfigError, UsageError
from relay.telemetry.stats import Point
from tests.unit.configured import write

DATABASE = {"RELAY_DATABASE_URL": "postgresql://db/app"}


def test_htmx_is_the_file_of_its_package() -> None:
    digest = hashlib.sha384((FOLDER / "static" / HTMX).read_bytes()).digest()
    assert f"sha384-{base64.b64encode(digest).decode()}" == HTMX_INTEGRITY
    assert "Zero-Clause BSD" in (FOLDER / "static" / "htmx-LICENSE.txt").read_text()


def test_no_template_switches_escaping_off_or_has_inline_code() -> None:
    for template in (FOLDER / "templates").iterdir():
        text = template.read_text().replace("""<script defer src="{{ link('/static/""", "")
        assert [
            word for word in ("safe }}", "|safe", "autoescape", "<script", " style=", "hx-on") if word in text
        ] == []


@pytest.mark.parametrize(
    ("path", "text", "expected"),
    [
        ("payload.a.b", '{"a": {"b":  1.50, "c": 1.50}, "b": 2}', '{"a": {"b":  "***", "c": 1.50}, "b": 2}'),
        (
            "payload.a",
            '{"a":1,"\\u0061":[{"x":"]"}],"A":"\\"","b":"a"}',
            '{"a":"***","\\u0061":"***","A":"***","b":"a"}',
        ),
        ("payload.1", "[[1,2],[3],4]", '[[1,2],"***",4]'),
        ("payload.*.pin", '[{"pin":1},{},[],{"pin":{}},"pin"]', '[{"pin":"***"},{},[],{"pin":"***"},"pin"]'),
        ("**.pin", '{"a":[{"pin":1}],"pin":2}', '{"a":[{"pin":"***"}],"pin":"***"}'),
        ("payload", ' {"a":1} ', ' "***" '),
        ("headers.a", '{"a":1}', '{"a":1}'),
        ("payload.a", '{"a":"cut off in the sec', '{"a":"***"'),
        ("payload.a", '{"a":{"b":["cut off\\', '{"a":"***"'),
        ("**.a", "[" * 50_000 + '{"a":1}', "[" * 50_000 + '{"a":"***"}'),
        (
            "payload.user.pin",
            '{"user.pin":1,"user":{"pin":2},"user.id":3}',
            '{"user.pin":"***","user":{"pin":"***"},"user.id":3}',
        ),
        ("payload.card.**", '{"card":"4111","a":1}', '{"card":"***","a":1}'),
        (
            "payload.card.number",
            '[7,{"card":{"number":1,"a":2}},[{"card":[{"number":3}]}],{"number":4}]',
            '[7,{"card":{"number":"***","a":2}},[{"card":[{"number":"***"}]}],{"number":4}]',
        ),
        ("payload.*.pin", '[{"a":{"pin":1}}]', '[{"a":{"pin":"***"}}]'),
        ("payload.pin", '{"args":[{"pin":1}],"kwargs":{"pin":2}}', '{"args":[{"pin":"***"}],"kwargs":{"pin":"***"}}'),
        ("payload.pin", '[{"arguments":[{"pin":1}],"a":{"pin":2}}]', '[{"arguments":[{"pin":"***"}],"a":{"pin":2}}]'),
    ],
    ids=range(16),
)
def test_a_mask_changes_only_what_its_path_names(path: str, text: str, expected: str) -> None:
    assert masked(text.encode(), paths_under("payload", [path])) == expected.encode()


NAMES = st.sampled_from(["pin", "a", '"', "}", ",", ""])
VALUES = st.recursive(
    st.none() | st.integers() | st.text('"\\{}[]:,é ', max_size=4),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(NAMES, inner, max_size=3),
    max_leaves=12,
)


def without_pins(value: Any) -> Any:
    if isinstance(value, dict):
        return {name: "***" if name == "pin" else without_pins(inner) for name, inner in value.items()}
    return [without_pins(inner) for inner in value] if isinstance(value, list) else value


@given(VALUES)
@settings(max_examples=100, deadline=None, suppress_health_check=list(HealthCheck))
def test_masks_and_indentation_agree_with_a_parser(value: Any) -> None:
    text = json.dumps(value).encode()
    assert masked(text, paths_under("payload", ["**.pin"])) == json.dumps(without_pins(value)).encode()
    assert indented(text) == json.dumps(value, indent=2).encode()


def test_a_plot_is_broken_where_nobody_counted() -> None:
    points = [Point(at, 0, 0, 0, 0, rate, 0, None, None) for at, rate in ((0, 0), (60, 100), (3600, 170))]
    rates, latency, *_ = plots(points, 0, 3600, 1)
    assert rates.levels == ["200", "150", "100", "50", "0"]
    assert rates.times == [(0, "00:00"), (25, "00:15"), (50, "00:30"), (75, "00:45"), (100, "01:00")]
    assert rates.lines[0] == ("delivered", "M0.0 100.0h0L16.7 50.0M1000.0 15.0h0", "M1000.0 15.0h0", "170", "170")
    assert json.loads(rates.readings)[1] == [1.67, "00:01", "100", "0"]
    assert latency.lines[0].path == ""
    of_a_day = plots([point._replace(at=at) for point, at in zip(points, (0, 240, 960), strict=True)], 0, 86_400, 4)
    assert of_a_day[0].lines[0].path == "M0.0 100.0h0L2.8 50.0M11.1 15.0h0"


@pytest.mark.parametrize(
    ("most", "backlog", "age"),
    [(0, "1 0", "1 s 500 ms 0"), (3, "3 2 1 0", "3 s 2 s 1 s 0"), (420, "600 400 200 0", "8 min 6 min 4 min 2 min 0"),
     (212_345, "300k 200k 100k 0", "3 d 2 d 24 h 0")],
)  # fmt: skip
def test_the_labels_of_an_axis_are_round(most: int, backlog: str, age: str) -> None:
    *_, waiting, oldest = plots([Point(0, most, 0, 0, most, 0, 0, None, None)], 0, 600, 1)
    assert [" ".join(plot.levels).replace("\xa0", " ") for plot in (waiting, oldest)] == [backlog, age]


def test_an_estimate_has_two_digits() -> None:
    assert list(map(about, (0, 433, 1250.5, 212_345, 999_999, 5_040_000))) == [
        "≈0",
        "≈430",
        "≈1.3k",
        "≈210k",
        "≈1M",
        "≈5M",
    ]


@pytest.mark.parametrize(
    ("text", "said"),
    [
        ('users.a.password = "tiny"', "dashboard.users.a.password: expected a string of at least 12"),
        ('users.a.pasword = "tiny but mistyped"', 'the nearest is "password"'),
        ('users.a = "tiny"', "dashboard.users.a: expected a table"),
        ('users = ["a:tiny"]', "dashboard.users: expected a table"),
        ('proxy_header = "X-User"', "only with proxy_secret"),
        ('masks = ["card.number"]', "begins with payload"),
        ('path_prefix = "https://example.com/relay"', "a path without scheme"),
        ('address = "8090"', "HOST:PORT"),
        ('hosts = ["https://relay.example.com"]', "without scheme"),
    ],
)
def test_a_wrong_key_is_named(text: str, said: str, tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match=said) as raised:
        load(write(tmp_path, f"[dashboard]\n{text}"), DATABASE)
    assert "tiny" not in str(raised.value)


def test_without_a_user_it_does_not_start(tmp_path: Path) -> None:
    with pytest.raises(UsageError, match="expected a user who can sign in"):
        Server(load(write(tmp_path, '[dashboard.users.a]\nrole = "operator"'), DATABASE))


def test_its_secrets_are_neither_needed_by_a_relay_nor_shown(tmp_path: Path) -> None:
    file = write(tmp_path, '[dashboard]\noperator_url = "postgresql://o:hush@db"\nusers.a.password = "${WORD}"')
    assert not runs_with_relay(load_usable(file, DATABASE).sources)
    shown = load_effective(file, {**DATABASE, "WORD": "hush hush hush", "RELAY_DASHBOARD_SECRET": "hush" * 8})
    assert "hush" not in str(shown)
    assert ("dashboard.address", "127.0.0.1:8090", "default") in shown
