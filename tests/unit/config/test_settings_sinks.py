"""What is wrong with one sink: whoever finds it, all of it is told at once."""

from __future__ import annotations

from pathlib import Path

import pytest

from relay.config.load import load, reload_stored
from relay.errors import ConfigError
from tests.harness.cli import call
from tests.unit.configured import DATABASE, MEMORY, plug_in, problems, settings, write


@pytest.mark.parametrize("line", ["shards = 8", "strict = true", 'after_dead = "block"'])
def test_what_counts_for_order_only(tmp_path: Path, line: str) -> None:
    """An operator who wrote it relies on it. The default is harmless, so that a file may hold every key."""
    name = line.partition(" = ")[0]
    (warning,) = settings(tmp_path, MEMORY + line).sources.warnings
    assert f'sinks.orders.{name}: it has no effect without order = "key"' in warning
    assert settings(tmp_path, MEMORY + f'order = "key"\n{line}').sources.warnings == []
    defaults = 'order = "none"\nshards = 64\nstrict = false\nafter_dead = "skip"'
    assert settings(tmp_path, MEMORY + defaults).sources.warnings == []


@pytest.mark.parametrize(
    ("text", "key"),
    [
        ('type = "memory"\nshards = 8', "shards"),
        ('type = "memory"\nstrict = true', "strict"),
        ('type = "memory"\nafter_dead = "block"', "after_dead"),
        (
            'type = "kafka"\norder = "none"\nclaims_topic = "c"\nclient = {"bootstrap.servers" = "127.0.0.1:1"}',
            "claims_topic",
        ),
    ],
)
def test_a_key_without_an_effect_is_a_warning(tmp_path, capsys, text, key):
    file = write(tmp_path, f'[database]\nurl = "postgresql://relay@db/app"\n[sinks.a]\n{text}')
    assert call("--config", str(file), "config", "check") == 0
    output = capsys.readouterr()
    assert output.out == "ok\n"
    (warning,) = output.err.splitlines()
    assert warning.startswith(f"Warning: {file}: sinks.a.{key}: ")
    sink = load(file, {}).sinks["a"]
    assert (sink.shards, sink.strict, sink.after_dead) == (0, False, "skip")


def test_all_problems_of_one_sink_are_told_at_once(tmp_path: Path) -> None:
    """Whoever finds them: the keys of every sink, those of its type, its class, and its library, which stops at one."""
    text = """
    [sinks.k]
    type = "kafka"
    order = "x"
    topic = "a b"
    client = { "bootstrap.servers" = "k:1", acks = 1, "foo.bar" = 1, zoo = 1, "compression.type" = "best" }
    [sinks.queues]
    type = "redis-stream"
    url = "rediss://h/0"
    workers = 0
    colour = "red"
    client = { sokket = 1, tls = 1, ssl_certfile = "/no" }
    [sinks.s]
    type = "sqs"
    queue = "q"
    region = "eu-west-1"
    batch_messages = 0
    client = { verify = "/no", foo = 1 }
    """
    found = [line.split(": ")[1] for line in problems(tmp_path, DATABASE + text)]
    assert sorted(found) == [
        *('sinks.k.client."compression.type"', 'sinks.k.client."foo.bar"', "sinks.k.client.acks", "sinks.k.client.zoo"),
        *("sinks.k.order", "sinks.k.topic"),
        *(
            "sinks.queues.client.sokket",
            "sinks.queues.client.ssl_certfile",
            "sinks.queues.client.tls",
            "sinks.queues.colour",
        ),
        *("sinks.queues.stream", "sinks.queues.workers"),
        *("sinks.s.batch_messages", "sinks.s.client.foo", "sinks.s.client.verify"),
    ]


def test_a_class_that_finds_the_same_wrong_again_ends_the_search(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A plug-in may find fault with an option that nobody wrote, with one that has to be there, or with all of them."""
    source = "from sinks.memory import MemorySink\nfrom sinks.base import BadClient, BadOption\n"
    source += "class Plugged(MemorySink):\n    def __init__(self, config):\n        super().__init__(config)\n"
    source += "        if 'b' in config.client: raise BadOption('keep', 'luck')\n"
    source += "        if 'a' in config.client: raise BadClient({'c': 'a word'})\n"
    source += "        raise ValueError('nothing pleases')\n"
    plug_in(tmp_path, monkeypatch, "plugged", source)
    for client, expected in (("b = 1", ["keep"]), ("a = 1", ["client.c"]), ("z = 1", ["client"])):
        found = problems(tmp_path, DATABASE + f'sinks.x.type = "plugged"\nsinks.x.client = {{ {client} }}')
        assert [line.split(": ")[1] for line in found] == [f"sinks.x.{name}" for name in expected]


def test_without_its_broker_a_sink_needs_no_more_than_the_database_keeps_of_it(tmp_path: Path) -> None:
    """Who only writes sinks and routes into the database has no secrets of brokers. What is there is checked."""
    text = """
    [sinks.a]
    type = "sidekiq"
    url = "redis://:${NOT_SET}@h/0"
    schedule = "sidekiq"
    max_attempts = "${ATTEMPTS}"
    lease = "${NOT_SET}"
    [sinks.b]
    type = "sqs"
    client = { aws_secret_access_key = "${file:/not/there}" }
    [sinks.c]
    type = "redis-stream"
    """
    env = {"ATTEMPTS": "3"}
    sinks = load(write(tmp_path, DATABASE + text), env, brokers=False).sinks
    assert [sink.max_attempts for sink in sinks.values()] == [3, 20, 20]
    assert sinks["a"].options.schedule == "sidekiq"  # type: ignore[attr-defined]
    wrong = text.replace('= "sidekiq"\n    max', '= "cron"\n    max') + "\n    colour = 5\n    workers = 0"
    with pytest.raises(ConfigError) as caught:
        load(write(tmp_path, DATABASE + wrong), {}, brokers=False)
    assert [line.split(": ")[1] for line in caught.value.problems] == [
        *("sinks.a.max_attempts", "sinks.a.schedule", "sinks.c.workers", "sinks.c.colour"),
    ]


def test_an_unset_variable_does_not_change_what_is_compared_with_the_database(tmp_path):
    text = """
    [sinks.a]
    type = "redis-stream"
    url = "${NOT_SET}"
    order = "key"
    consumer_groups = ["billing"]
    [sinks.b]
    type = "memory"
    history = "${NOT_SET}"
    """
    loaded = load(write(tmp_path, DATABASE + text), {}, brokers=False)
    assert loaded.sinks["a"].awaits_consumers
    compared, is_valid = reload_stored(loaded)
    assert (list(compared.sinks), compared.sinks["a"].awaits_consumers, is_valid) == (["a"], True, False)
