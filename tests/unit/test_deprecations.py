"""What the release of schema 2 offered still works, with a warning."""

import dataclasses
import pickle
import pkgutil
from types import SimpleNamespace
from uuid import uuid4

import pytest

from relay import Event, Job
from relay.config.load import load
from sinks.base import Batch, Cancellation, SinkOptions
from sinks.memory import MemorySink
from sinks.redis.sidekiq import SidekiqSink
from tests.harness.cli import call
from tests.unit.configured import write

DATABASE = '[database]\nurl = "postgresql://relay@db/app"\n'


@pytest.mark.parametrize(
    ("former", "now"),
    [
        ("sinks.base:never_lost", "sinks.base:never"),
        ("sinks.base:never_stopping", "sinks.base:never"),
        ("sinks.local:LocalSink", "sinks.local.sink:LocalSink"),
        ("sinks.local:LocalOptions", "sinks.local.options:LocalOptions"),
        ("sinks.testing_fenced:FencedSinkContract", "sinks.testing:FencedSinkContract"),
        ("sinks.kafka:KafkaSink", "sinks.kafka.sink:KafkaSink"),
        ("sinks.kafka:KafkaOptions", "sinks.kafka.options:KafkaOptions"),
        ("sinks.sqs:SqsSink", "sinks.sqs.sink:SqsSink"),
        ("sinks.sqs.errors:SqsError", "sinks.shared.aws.errors:AwsError"),
        ("sinks.sqs.entries:legal_group", "sinks.shared.aws.entries:legal_group"),
        ("sinks.sqs.client:Queue", "sinks.shared.aws.client:Destination"),
        ("sinks.sqs:SqsOptions", "sinks.sqs.options:SqsOptions"),
        ("sinks.sidekiq:SidekiqSink", "sinks.redis.sidekiq:SidekiqSink"),
        ("sinks.sidekiq:SidekiqOptions", "sinks.redis.sidekiq:SidekiqOptions"),
        ("sinks.redis_stream:RedisStreamSink", "sinks.redis.stream:RedisStreamSink"),
        ("sinks.redis_stream:RedisStreamOptions", "sinks.redis.stream:RedisStreamOptions"),
    ],
)
def test_a_moved_name_is_the_same_object(former, now):
    with pytest.warns(DeprecationWarning, match=f"use {now.replace(':', '.')}$"):
        assert pkgutil.resolve_name(former) is pkgutil.resolve_name(now)
    with pytest.raises(AttributeError):
        pkgutil.resolve_name(f"{former}_misspelled")


def test_events_and_jobs_by_position():
    with pytest.warns(DeprecationWarning, match="by position") as warned:
        made = Event("k", {}, "key", None, None, "sink"), Job("k", [], None, 3, "once", None, "key", "sink")
    assert {one.filename for one in warned} == {__file__}
    assert made == (
        Event(kind="k", payload={}, key="key", sink="sink"),
        Job(kind="k", args=[], max_attempts=3, dedupe_key="once", key="key", sink="sink"),
    )


def test_an_event_is_still_a_named_tuple_and_a_dataclass():
    event = Event(kind="k", payload=1, key="a")
    assert pickle.loads(pickle.dumps(event)) == dataclasses.replace(event)
    with pytest.warns(DeprecationWarning, match="as a tuple"):
        assert [*event, event[2], event._asdict()["payload"]] == ["k", 1, "a", None, None, None, "a", 1]
    with pytest.warns(DeprecationWarning, match="_replace"):
        assert event._replace(key="b") == Event(kind="k", payload=1, key="b")


@pytest.mark.parametrize(
    "make",
    [
        lambda *first: Batch(*first, lost=lambda: True, stopping=lambda: False),
        lambda *first: Batch(*first, (), lambda: True, lambda: False),
        lambda *first: dataclasses.replace(Batch(*first), lost=lambda: True),
    ],
)
def test_a_batch_with_functions_in_place_of_a_cancellation(make):
    with pytest.warns(DeprecationWarning, match="Cancellation"):
        batch = make(uuid4(), [], 0)
    assert (batch.lost(), batch.stopping(), batch.withdrawn) == (True, False, frozenset())
    assert not dataclasses.replace(batch, cancellation=Cancellation()).lost()


@pytest.mark.parametrize(("schedule", "seconds"), [("relay", None), ("broker", 900)])
def test_hand_over_s_as_a_number_counts_where_the_option_asks_for_it(tmp_path, schedule, seconds):
    class Options(SinkOptions):
        schedule: str

    class Plugin(MemorySink):
        hand_over_s = 900

    sink = load(write(tmp_path, f'{DATABASE}[sinks.a]\ntype = "memory"'), {}).sinks["a"]
    sink = sink.model_copy(update={"sink_class": Plugin, "options": Options(schedule=schedule)})
    with pytest.warns(DeprecationWarning, match="hand_over_s as a number"):
        assert sink.schedule_ahead_s == seconds
    assert Plugin.hand_over_s == 900


def test_either_name_of_schedule_ahead_s_can_be_overridden_and_read():
    class Old(SidekiqSink):
        @classmethod
        def hand_over_s(cls, options):
            return min(super().hand_over_s(options), 900)

    class New(Old):
        @classmethod
        def schedule_ahead_s(cls, options):
            return super().schedule_ahead_s(options) + 1

    class Mixin:
        @classmethod
        def hand_over_s(cls, options):
            return super().hand_over_s(options) + 10

    class Mixed(Mixin, New):
        pass

    class Inheriting(Mixed):
        pass

    options = SimpleNamespace(schedule="sidekiq")
    expected = {MemorySink: None, SidekiqSink: 2**31 - 1, Old: 900, New: 901, Mixed: 911, Inheriting: 911}
    assert {one: one.schedule_ahead_s(options) for one in expected} == expected
    assert {one: one.hand_over_s(options) for one in expected} == expected


@pytest.mark.filterwarnings("error")
@pytest.mark.parametrize("module", ["sinks.contract.outcomes", "sinks.base", "sinks.local", "sinks.local.message"])
def test_hold_is_defer_without_a_warning(module):
    assert pkgutil.resolve_name(f"{module}:Hold") is pkgutil.resolve_name(f"{module}:Defer")


@pytest.mark.parametrize(
    ("text", "key"),
    [
        ('type = "memory"\nshards = 8', "sinks.a.shards"),
        ('type = "memory"\nstrict = true', "sinks.a.strict"),
        ('type = "memory"\nafter_dead = "block"', "sinks.a.after_dead"),
        ('type = "kafka"\nclaims_topic = "c"\nclient = {"bootstrap.servers" = "127.0.0.1:1"}', "sinks.a.claims_topic"),
        ('type = "memory"\n[[routes]]\nkind = "*"\nsink = "a"\nshadow = true', "routes[0].shadow"),
    ],
)
def test_a_key_without_an_effect_is_a_warning(tmp_path, capsys, text, key):
    file = write(tmp_path, f"{DATABASE}[sinks.a]\n{text}")
    assert call("--config", str(file), "config", "check") == 0
    said = capsys.readouterr()
    assert said.out == "ok\n"
    assert said.err.startswith(f"Warning: {file}: {key}: deprecated: it has no effect")
    assert len(said.err.splitlines()) == 1
    sink = load(file, {}).sinks["a"]
    assert (sink.shards, sink.strict, sink.after_dead) == (0, False, "skip")
