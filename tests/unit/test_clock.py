"""A test changes the time only for chosen modules, and sets no upper limit on the time that something takes."""

import ast
import re
import time
from pathlib import Path

import pytest

from relay.runtime import timers
from tests.harness.clock import replace_clock

TESTS = Path(__file__).parents[1]
CHANGE_OF_TIME = re.compile(r"""(setattr|patch|patch\.object)\(\s*["']?(\w+\.)*time(, *["']|\.\w+["'])""")
CLOCK = r"(\w+\.)*(monotonic|perf_counter|process_time|thread_time|time)(_ns)?\(\)|datetime\.now\([\w.]*\)"
MEASURED = r"\w*(elapsed|took)\w*"


def upper_limits(source):
    """Return the lines of the assertions that fail only because time has passed. A loop may have a deadline."""
    if not any(word in source for word in ("monotonic", "perf_counter", "time()", "_ns()", ".now(", "elapsed", "took")):
        return []  # Parsing every file would take seconds.
    return sorted({line for part in ast.parse(source).body for line in _upper_limits(part)})


def _upper_limits(part):
    nodes, durations = list(ast.walk(part)), set()
    if not any(isinstance(node, ast.Assert) for node in nodes):
        return
    in_loops = {inner for node in nodes if isinstance(node, ast.While) for inner in ast.walk(node)}

    def is_clock(node):
        return isinstance(node, ast.Call) and re.fullmatch(CLOCK, ast.unparse(node))

    def is_duration(node):
        if isinstance(node, ast.Name):
            return node.id in durations or re.fullmatch(MEASURED, node.id)
        return isinstance(node, ast.BinOp) and isinstance(node.op, ast.Sub) and is_clock(node.left)

    for node in nodes:
        if isinstance(node, ast.Assign):
            pairs = zip(*(getattr(side, "elts", [side]) for side in (node.targets[0], node.value)), strict=False)
            durations |= {ast.unparse(target) for target, value in pairs if is_duration(value)}
    for node in nodes:
        if isinstance(node, ast.Assert):
            for one in _smaller_sides(node):
                if is_duration(one) or (is_clock(one) and node not in in_loops):
                    yield node.lineno


def _smaller_sides(assertion):
    for node in ast.walk(assertion.test):
        if isinstance(node, ast.Compare):
            for left, operator, right in zip([node.left, *node.comparators], node.ops, node.comparators, strict=False):
                if isinstance(operator, ast.Lt | ast.LtE) or "approx(" in ast.unparse(right):
                    yield left
                elif isinstance(operator, ast.Gt | ast.GtE):
                    yield right


def test_no_test_changes_the_module_time():
    paths = sorted(set(TESTS.rglob("*.py")) - {Path(__file__)})
    assert len(paths) > 100
    found = [str(path.relative_to(TESTS)) for path in paths if CHANGE_OF_TIME.search(path.read_text())]
    assert not found, "Use tests.harness.clock"


@pytest.mark.parametrize(
    ("source", "is_change"),
    [
        ('monkeypatch.setattr(time, "monotonic", clock)', True),
        ('monkeypatch.setattr(timers.time, "monotonic", clock)', True),
        ('monkeypatch.setattr("relay.history.replay.time.sleep", stop)', True),
        ('with patch("time.sleep"):', True),
        ('monkeypatch.setattr(timers, "time", clock)', False),
        ('monkeypatch.setattr("relay.runtime.timers.time", clock)', False),
    ],
)
def test_what_counts_as_a_change(source, is_change):
    assert bool(CHANGE_OF_TIME.search(source)) is is_change


def test_no_test_limits_the_time_that_something_takes():
    found = [
        f"{path.relative_to(TESTS)}:{line}" for path in TESTS.rglob("*.py") for line in upper_limits(path.read_text())
    ]
    assert not found, "Make what must not be waited for endless, count events, or drive the clock"


@pytest.mark.parametrize(
    ("body", "is_limit"),
    [
        ("assert time.monotonic() - began < 30", True),
        ("assert 1.4 < time.perf_counter() - began <= limit", True),
        ("assert 5 > time.process_time() - began", True),
        ("assert time.time() - began == pytest.approx(2, abs=1)", True),
        ("assert time.monotonic() < due_at + 20", True),
        ("count, seconds = 1, time.monotonic() - began; assert seconds < 5", True),
        ("assert took < timedelta(seconds=5)", True),
        ("assert time.monotonic() - began >= 1.5", False),
        ("seconds = time.monotonic() - began; assert calls < 10 + 4 * seconds", False),
        ("while not done(): assert time.monotonic() < deadline", False),
    ],
)
def test_what_counts_as_a_limit(body, is_limit):
    assert bool(upper_limits(f"def test():\n    {body}")) is is_limit


def test_only_the_product_sees_a_replaced_clock(monkeypatch):
    replace_clock(monkeypatch, lambda: -1.0)
    assert timers.time.monotonic() == -1.0 != time.monotonic()
