"""No command silently takes the last of two values of a filter."""

import pytest

from relay.cli import COMMANDS, cli, main
from relay.errors import UsageError
from tests.harness.facts import Facts

TIMES = ("--since", "--until", "--from", "--to", "--older-than", "--newer-than")
TEXTS = ("--sink", "--to-sink", "--kind", "--key", "--dedupe-key", "--header", "--error")
VALUES = dict.fromkeys(TIMES, ("1h", "2h")) | dict.fromkeys(TEXTS, ("a=1", "b=2"))
SETTINGS = {(name, option) for name in ("publish", "enqueue") for option in ("--key", "--dedupe-key")}
"""These choose no messages, so a later value overrides an earlier one as usual."""


def filters(command, words):
    for name, inner in getattr(command, "commands", {}).items():
        yield from filters(inner, f"{words} {name}")
    for param in command.params:
        option = param.opts[0]
        if option in VALUES and "be repeated" not in param.help and (words, option) not in SETTINGS:
            yield words, command, option


def test_every_filter_of_every_command_refuses_a_second_value():
    found = [one for name in COMMANDS for one in filters(cli.get_command(None, name), name)]
    assert {("messages cancel", "--kind"), ("dead discard", "--sink")} < {(words, option) for words, _, option in found}
    for words, command, option in found:
        first, second = VALUES[option]
        with pytest.raises(UsageError, match=option):
            command.make_context(words, [option, first, option, second])


def test_the_same_value_twice_is_no_mistake():
    command = cli.get_command(None, "dead").commands["discard"]
    with command.make_context("discard", ["--sink", "a", "--sink", "a"]) as context:
        assert (context.params["sink"], context.params["kind"]) == ("a", None)


def test_it_is_a_usage_error(capsys):
    with pytest.raises(SystemExit, match="2"):
        main(["messages", "cancel", "--kind", "a", "--kind", "b", "--yes"])
    assert capsys.readouterr().err == Facts("--kind ... 2 times")
