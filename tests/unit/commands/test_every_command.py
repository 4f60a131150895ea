"""What every command has: an example that parses, `--json` also for errors, and completion."""

import json
import shlex
import subprocess
import sys
from itertools import takewhile
from pathlib import Path

import click
import pytest

from relay.cli import SECTIONS, cli
from relay.commands import Globals
from relay.commands.examples import EXAMPLES
from relay.errors import CheckFailed, ConfigError, RelayError
from tests.harness.cli import call, environment, failing, relay
from tests.unit.configured import MEMORY, write

MESSAGE_ID = "6f1d0c3e-8a52-4b7e-9c41-2d5e7a90b3f8"


def walk(command=cli, words=()):
    yield " ".join(words), command
    if isinstance(command, click.Group):
        context = click.Context(command)
        for inner in {command.get_command(context, name) for name in command.list_commands(context)}:
            yield from walk(inner, (*words, inner.name))


ALL = dict(sorted(walk(), key=lambda pair: pair[0]))
LEAVES = {name: command for name, command in ALL.items() if not isinstance(command, click.Group)}
NEED_NOTHING = {"init", "config schema", "grants", "docs", "monitoring", "completion", "adopt list", "demo"}


def arguments(example):
    program, *words = takewhile(lambda word: word not in "<>|", shlex.split(example))
    assert program == "relay"
    return words


def parsed(words):
    """The context of the command that these words name. Nothing is run."""
    context = cli.make_context("relay", list(words), obj=Globals())
    while isinstance(context.command, click.Group):
        name, command, words = context.command.resolve_command(context, [*context._protected_args, *context.args])
        context = command.make_context(name, words, parent=context)
    return context


@pytest.fixture
def nowhere(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for name in ("RELAY_CONFIG", "RELAY_DATABASE_URL"):
        monkeypatch.delenv(name, raising=False)
    return tmp_path


def test_help_has_its_commands_under_headings(capsys):
    assert call("--help") == 0
    blocks = {block.partition(":\n")[0]: block for block in capsys.readouterr().out.split("\n\n")}
    for title, commands in SECTIONS.items():
        assert [line.split()[0] for line in blocks[title].splitlines()[1:]] == list(commands)


def test_help_leads_with_the_three_uses(capsys):
    assert call("--help") == 0
    uses = capsys.readouterr().out.split("\n\n")[1].splitlines()[1:]
    assert [line.split()[1] for line in uses] == ["Bridge", "Migrate", "Run"]
    for line in uses:
        assert len(line) <= 80
        assert call("docs", line.split()[-1]) == 0


@pytest.mark.parametrize("group", sorted(ALL.keys() - LEAVES.keys()))
def test_no_command_summary_is_truncated_at_80_columns(group, capsys, monkeypatch):
    monkeypatch.setenv("COLUMNS", "80")
    assert call(*group.split(), "--help") == 0
    _usage, *lines = capsys.readouterr().out.splitlines()
    assert [line for line in lines if line.endswith("...")] == []


def test_every_command_has_examples_and_no_other():
    assert sorted(EXAMPLES) == sorted(LEAVES)


@pytest.mark.parametrize(("name", "example"), [(name, one) for name in EXAMPLES for one in EXAMPLES[name]])
def test_example_parses_and_is_in_the_help(name, example, capsys):
    assert parsed(arguments(example)).command_path == f"relay {name}"
    assert call(*name.split(), "--help") == 0
    assert f"  {example}\n" in capsys.readouterr().out


@pytest.mark.parametrize("name", sorted(ALL.keys() - LEAVES.keys() - {""}))
def test_a_group_shows_an_example_of_each_command(name, capsys):
    assert call(name, "--help") == 0
    text = capsys.readouterr().out
    assert all(own[0] in text for leaf, own in EXAMPLES.items() if leaf.startswith(f"{name} "))


@pytest.mark.parametrize("name", LEAVES)
def test_json_is_taken_before_and_after_the_command(name):
    words = arguments(EXAMPLES[name][0])
    assert parsed([*words, "--json"]).params["as_json"] is True
    assert parsed(["--json", *words]).params["as_json"] is True
    assert parsed(words).params["as_json"] is ("--json" in words)


@pytest.mark.parametrize("name", ALL)
def test_a_usage_error_is_json_too(name, capsys):
    assert call(*name.split(), "--colour") == 2
    plain = capsys.readouterr()
    assert call(*name.split(), "--colour", "--json") == 2
    output = capsys.readouterr()
    assert (plain.out, output.err) == ("", plain.err)
    error = json.loads(output.out)["error"]
    assert (error["type"], error["exit_code"]) == ("usage", 2)
    assert "--colour" in error["message"]


@pytest.mark.parametrize("name", sorted(LEAVES.keys() - NEED_NOTHING))
def test_a_missing_configuration_is_json_too(name, nowhere, capsys):
    words = [word for word in arguments(EXAMPLES[name][0]) if word != "--watch"]
    assert call(*words, "--json") == 2
    output = capsys.readouterr()
    assert json.loads(output.out)["error"]["problems"] == output.err.splitlines()
    assert "relay init" in output.err


@pytest.mark.parametrize(
    ("words", "field"),
    [
        ("grants --sql", "sql"),
        ("migrate --sql --after 21", "sql"),
        ("docs ordering", "text"),
        ("monitoring alerts", "text"),
        ("completion zsh", "script"),
    ],
)
def test_a_printed_file_is_one_field(words, field, capsys):
    assert call(*words.split()) == 0
    text = capsys.readouterr().out
    assert len(text) > 500
    assert call(*words.split(), "--json") == 0
    assert json.loads(capsys.readouterr().out) == {field: text}


def test_json_of_commands_without_a_database(nowhere, capsys):
    def document(*words):
        assert call(*words, "--json") == 0
        return json.loads(capsys.readouterr().out)

    assert document("init") == {"file": "relay.toml"}
    write(nowhere, MEMORY)
    assert document("config", "check") == {"ok": True, "warnings": []}
    assert {"page": "reference/cli", "title": "Command-line reference"} in document("docs")


@pytest.mark.parametrize(
    ("error", "code", "kind", "problems"),
    [
        (RelayError("got redis://:pw@h"), 1, "failure", ["got redis://:***@h"]),
        (ConfigError(["a: one", "b: two"]), 2, "usage", ["a: one", "b: two"]),
        (CheckFailed("found \x1b[2J"), 3, "check", ["found \x1b[2J"]),
        (click.Abort(), 1, "failure", ["not confirmed; nothing was changed."]),
        (KeyboardInterrupt(), 130, "interrupted", ["interrupted"]),
    ],
)
def test_each_kind_of_error_in_json(monkeypatch, capsys, error, code, kind, problems):
    failing(monkeypatch, error)
    assert call("config", "check", "--json") == code
    text = capsys.readouterr().out
    assert "\x1b" not in text
    wanted = {"type": kind, "message": "; ".join(problems), "exit_code": code, "problems": problems}
    assert json.loads(text) == {"error": wanted}


@pytest.mark.parametrize("words", ["rnu --json", "--json", "dead --json", "dead show abc --json", "dead rety --json"])
def test_errors_before_any_command_runs(words, capsys):
    assert call(*words.split()) == 2
    assert json.loads(capsys.readouterr().out)["error"]["type"] == "usage"


def test_an_argument_that_reads_json_is_no_flag(nowhere, capsys):
    assert call("publish", "--", "--json") == 2
    assert capsys.readouterr().out == ""


@pytest.mark.parametrize(("word", "hint"), [("requeue", '"dead requeue"'), ("cancel", '"messages cancel"')])
def test_a_sub_command_without_its_group(word, hint, capsys):
    assert call(word) == 2
    assert hint in capsys.readouterr().err


@pytest.mark.parametrize("name", [name for name in LEAVES if name.startswith(("dead", "messages", "trace"))])
@pytest.mark.parametrize("message", ["12", MESSAGE_ID, MESSAGE_ID.upper(), MESSAGE_ID.replace("-", ""), " 12\r"])
def test_a_message_is_named_by_either_id(name, message):
    required = {"messages delay": ["--until", "1h"], "messages move": ["--to-sink", "orders"]}
    context = parsed([*name.split(), message, *required.get(name, [])])
    (value,) = (context.params[one.name] for one in context.command.params if isinstance(one, click.Argument))
    assert str(value[0] if isinstance(value, tuple) else value) == ("12" if "12" in message[:3] else MESSAGE_ID)


NAMES = """
[sinks.orders]
url = "${file:/nowhere}"
[sinks.order-mails]
[sinks.search]
[adopt.jobs]
"""


def completions(folder, line, **variables):
    words = line.split(" ")
    asked = {"_RELAY_COMPLETE": "bash_complete", "COMP_WORDS": line, "COMP_CWORD": str(len(words) - 1)}
    done = relay(cwd=folder, env=asked | variables)
    assert (done.returncode, done.stderr) == (0, "")
    return [one.partition(",")[2] for one in done.stdout.split()]


@pytest.mark.parametrize(
    ("line", "wanted"),
    [
        ("relay res", ["resume", "reshard"]),
        ("relay dead re", ["requeue", "retry"]),
        ("relay status --si", ["--sink"]),
        ("relay pause ", ["order-mails", "orders", "search"]),
        ("relay dead retry 12 --sink or", ["order-mails", "orders"]),
        ("relay replay --sink orders --to-sink s", ["search"]),
        ("relay cutover status ", ["jobs"]),
        ("relay --config other.toml resume ", ["other"]),
        ("relay resume --config other.toml ", ["other"]),
        ("relay --config missing.toml resume ", []),
        ("relay dead show nonsense --sink s", ["search"]),
        ("relay rnu --x", []),
    ],
)
def test_completion(tmp_path, line, wanted):
    (tmp_path / "relay.toml").write_text(NAMES)
    (tmp_path / "other.toml").write_text("[sinks.other]")
    assert completions(tmp_path, line) == wanted


def test_completion_knows_the_sinks_of_the_environment(tmp_path):
    variables = {"RELAY_DATABASE_URL": "postgresql:///app", "RELAY_SINKS__EVENTS__TYPE": "memory"}
    assert completions(tmp_path, "relay run --sink ", **variables) == ["events"]


@pytest.mark.system  # The bash of macOS is too old.
def test_completion_in_bash(tmp_path):
    (tmp_path / "relay.toml").write_text(NAMES)
    script = """
        eval "$(relay completion bash)"
        COMP_WORDS=(relay status --sink se) COMP_CWORD=3
        $(complete -p relay | grep -o '_relay[a-z_]*') relay
        echo "${COMPREPLY[@]}"
    """
    env = environment()
    env["PATH"] = f"{Path(sys.executable).parent}:{env['PATH']}"
    done = subprocess.run(["bash", "-c", script], cwd=tmp_path, env=env, capture_output=True, text=True, check=True)
    assert done.stdout == "search\n"
