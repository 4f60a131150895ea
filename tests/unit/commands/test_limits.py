"""The limits on input: each refuses under a cap on memory, and below them work grows no faster than the input."""

from __future__ import annotations

import json
import os
import subprocess
import sys
import tracemalloc
from collections.abc import Callable
from pathlib import Path

import pytest

from relay import RawJson
from relay.commands import lines
from relay.config.load import load
from relay.config.masking import mask_url
from relay.errors import InvalidMessage
from relay.write import json_text
from tests.harness.cli import call, environment
from tests.unit.configured import DATABASE, MEMORY, write

CAPPED = """
import contextlib, io, json, os, resource, sys
import relay.config.load
from relay.cli import main
size = int(open("/proc/self/statm").read().split()[0]) * resource.getpagesize()
resource.setrlimit(resource.RLIMIT_AS, (size + 128 * 2**20,) * 2)
results = {}
for name, (args, env) in json.load(sys.stdin).items():
    os.environ.update(env)
    with contextlib.redirect_stderr(io.StringIO()) as errors:
        try:
            main(args)
        except SystemExit as end:
            results[name] = [end.code, errors.getvalue()]
    for variable in env:
        del os.environ[variable]
print(json.dumps(results))
"""
DEEP = "[" * 5_000 + "]" * 5_000
LEVELS = "at most 100 levels"
FILES = {
    "endless secret": ('database.url = "${file:/dev/zero}"', "at most 1 MiB in the file /dev/zero"),
    "nested lists": (f"a = {DEEP}", LEVELS),
    "101 levels": ("a = " + "[" * 100 + "]" * 100, LEVELS),
    "nested tables": ("a = " + "{a = " * 5_000 + "1" + "}" * 5_000, LEVELS),
    "dotted key": ("a." * 500_000 + "a = 1", LEVELS),
    "dotted header": ("[" + "'a' . " * 500_000 + "a]", LEVELS),
    "references": ('database.url = "' + "${A}" * 500_000 + '"', "at most 100 references"),
    "long number": (MEMORY + f'lease = "{"9" * 2_000_000}"', "expected a duration"),
}
VARIABLES = {
    "nested TOML variable": {"RELAY_ROUTES": DEEP},
    "nested JSON variable": {"RELAY_SINKS__ORDERS__CLIENT": '{"a":' * 5_000 + "1" + "}" * 5_000},
    "nested name": {"RELAY_SINKS__ORDERS__CLIENT" + "__A" * 5_000: "1"},
}


@pytest.mark.system  # Only Linux enforces RLIMIT_AS.
def test_each_limit_refuses_under_a_cap_on_memory(tmp_path: Path) -> None:
    """All cases share one process, as its start costs more than they do."""
    write(tmp_path, MEMORY)
    cases = {
        "endless file": (["--config", "/dev/zero", "config", "check"], {}, "at most 4 MiB"),
        "nested header": (["publish", "k", "--header", f"a:={DEEP}"], {}, LEVELS),
        **{name: (["config", "check"], env, LEVELS) for name, env in VARIABLES.items()},
    }
    for name, (text, cause) in FILES.items():
        (tmp_path / name).write_text(text)
        cases[name] = (["--config", name, "config", "check"], {}, cause)
    given = json.dumps({name: case[:2] for name, case in cases.items()})
    done = subprocess.run(
        [sys.executable, "-c", CAPPED],
        input=given,
        cwd=tmp_path,
        env=environment(),
        capture_output=True,
        text=True,
        check=True,
    )
    results = json.loads(done.stdout)
    for name, (_, _, cause) in cases.items():
        code, error = results[name]
        assert (name, code, cause in error, len(error) < 500) == (name, 2, True, True), error[:500]


def test_what_is_at_a_limit_is_read(tmp_path: Path) -> None:
    (tmp_path / "secret").write_text("x" * 2**20)
    text = MEMORY + f'client = {{ a = "${{file:{tmp_path}/secret}}", b = {"[" * 96}{"]" * 96} }}\n#'
    client = load(write(tmp_path, text.ljust(4 * 2**20, "x")), {}).sinks["orders"].client
    assert len(client["a"]) == 2**20


def calls_of(work: Callable[[], object]) -> int:
    """The number of function calls that `work` makes."""
    count = 0

    def profile(*_: object) -> None:
        nonlocal count
        count += 1

    before = sys.getprofile()
    sys.setprofile(profile)
    try:
        work()
    finally:
        sys.setprofile(before)
    return count


def test_ten_times_the_sinks_take_ten_times_the_work(tmp_path: Path) -> None:
    def calls(sinks: int) -> int:
        tables = (f'[sinks.s{n}]\ntype = "memory"\n[[routes]]\nkind = "k{n}.*"\nsink = "s{n}"\n' for n in range(sinks))
        file = write(tmp_path, DATABASE + "".join(tables))
        return calls_of(lambda: load(file, {}))

    calls(1)
    assert calls(200) <= 10 * calls(20)


def test_a_long_field_name_is_not_copied_for_its_items() -> None:
    name = "n" * 500_000
    text = RawJson(json.dumps({name: [[[[[[[[[[1]]]]]]]]]] * 100}))
    tracemalloc.start()
    try:
        json_text.json_text(text, "payload")
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert peak < 3 * len(name)
    with pytest.raises(InvalidMessage, match=r'^payload\["n{100}\.\.\."\]\[99999\]: expected a finite number'):
        json_text.json_text({name: [1] * 99_999 + [float("nan")]}, "payload")


@pytest.mark.parametrize("piece", [":", "a://b:", "pass", "=", " "])
def test_masking_a_long_error_ends(piece: str) -> None:
    """A quadratic search would need hours."""
    assert mask_url(f"redis://me:pw@r\n{piece * 300_000} a=b").startswith("redis://me:***@r\n")
    assert mask_url(piece * 300_000).startswith(piece)


def read_lines(tmp_path: Path, data: bytes) -> list[list[tuple[int, str]]]:
    (tmp_path / "lines").write_bytes(data)
    with (tmp_path / "lines").open("rb") as file:
        return [list(map(tuple, batch)) for batch in lines.batches(file.fileno())]


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-32"])
@pytest.mark.parametrize("newline", ["\n", "\r\n", "\r"])
@pytest.mark.parametrize("chunk", [1, 3, 2**16])
def test_json_lines_in_each_encoding(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, encoding: str, newline: str, chunk: int
) -> None:
    monkeypatch.setattr(lines, "_CHUNK_BYTES", chunk)
    text = newline.join(['"é\u2028😀"', " ", "\ufeff [2]\t", "3"])
    assert read_lines(tmp_path, text.encode(encoding)) == [[(1, '"é\u2028😀"'), (3, "[2]"), (4, "3")]]


@pytest.mark.parametrize("encoding", ["utf-16-le", "utf-16-be", "utf-32-le", "utf-32-be"])
def test_json_lines_in_either_byte_order(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, encoding: str) -> None:
    monkeypatch.setattr(lines, "_CHUNK_BYTES", 1)
    assert read_lines(tmp_path, '\ufeff"é"\n2'.encode(encoding)) == [[(1, '"é"'), (2, "2")]]


def test_a_line_in_another_encoding_is_named(tmp_path: Path) -> None:
    with pytest.raises(lines.BadLine, match="line 1003: expected UTF-8") as caught:
        read_lines(tmp_path, b"1\n" * 1002 + '"é"\n'.encode("latin-1"))
    assert caught.value.first_unwritten_line == 1001


def test_a_batch_ends_at_four_mib(tmp_path: Path) -> None:
    assert list(map(len, read_lines(tmp_path, (b"1" * 2**20 + b"\n") * 9))) == [4, 4, 1]


def test_a_batch_does_not_wait_for_a_silent_writer(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(lines, "BATCH_WAIT_S", 0.01)
    reading, writing = os.pipe()
    with os.fdopen(reading), os.fdopen(writing, "w"):
        os.write(writing, b"1\n2")
        assert next(lines.batches(reading)) == [(1, "1")]


@pytest.mark.parametrize(
    "args",
    [
        ["{}"],
        ["--{}"],
        ["status", "{}"],
        ["dead", "{}"],
        ["dead", "list", "--since", "{}"],
        ["dead", "list", "--limit", "{}"],
        ["dead", "show", "{}"],
        ["messages", "list", "--state", "{}"],
        ["publish", "k", "--header", "{}"],
        ["replay", "--sink", "a", "--rate", "{}"],
        ["--config", "{}", "config", "check"],
    ],
)
def test_a_usage_error_escapes_control_characters(args: list[str], capsys: pytest.CaptureFixture[str]) -> None:
    assert call(*(arg.format("a\x1b]0;b\x07\r\nc\u202e") for arg in args)) == 2
    error = capsys.readouterr().err
    assert "\\x1b]0;b" in error
    assert error.replace("\n", "").isprintable()
    assert "\nc" not in error
