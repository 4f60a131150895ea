"""`Record.may_be_repeated` marks each record that an earlier member may have stored, and none in the usual flow."""

import json
import re

import pytest

from sinks.contract.sources import BrokerLease
from sinks.kafka.progress import MAX_RANGES, Progress
from tests.harness.consuming import new_broker
from tests.integration.consuming.members import Group, add, numbered, numbers, produce, take


def marks(records):
    return {n: record.may_be_repeated for n, record in zip(numbers(records), records, strict=True)}


@pytest.mark.parametrize(("broker", "ordered"), [("redis", False), ("redis", True), ("kafka", False)])
def test_the_mark_of_a_record_that_a_member_has_left_open_outlasts_a_further_stop(request, broker, ordered):
    sink = new_broker(request, broker, partitions=1).sink
    if broker == "redis":
        add(request.getfixturevalue("redis_client"), 4)
    else:
        produce(request.getfixturevalue("kafka"), sink["topic"], *numbered(4))
    source = Group(request, sink, ordered=ordered).member()

    ended, unstarted = records = take(source, 2)
    assert marks(records) == {0: False, 1: False}
    source.acknowledge([ended])
    source.release([unstarted])
    source.close()

    records = take(source, 2)
    assert marks(records) == {1: False, 2: False}
    source.acknowledge(records[1:])
    source.close()

    records = take(source, 1)
    assert marks(records) == {1: True}
    source.release(records)
    source.close()

    records = take(source, 2)
    assert marks(records) == {1: True, 3: False}
    assert [record.crashes for record in records] == [0, 0]


@pytest.mark.long
def test_kafka_marks_what_a_crashed_member_had_also_for_the_next_but_one(request, kafka):
    sink = new_broker(request, "kafka", partitions=1).sink
    produce(kafka, sink["topic"], *numbered(3))
    group, proxy = Group(request, sink), kafka.brokers[0].proxy
    take(group.member(lease=6, client=kafka.proxied_client), 3)
    proxy.stall()
    request.addfinalizer(proxy.resume)
    source = group.member()
    source.acknowledge(take(source, 1))
    source.close()
    produce(kafka, sink["topic"], {**numbered(1)[0], "value": json.dumps({"n": 3})})
    assert marks(take(source, 3)) == {1: True, 2: True, 3: False}


def test_ended_records_for_which_the_note_has_no_room_are_marked_and_earlier_releases_read_that_note():
    progress, end = Progress(BrokerLease(0), 0, None), 2 * MAX_RANGES + 4
    for offset in range(end):
        progress.take(offset)
    for offset in range(1, end, 2):
        del progress.unfinished[offset]
    progress.released = len(progress.unfinished)
    offset, note = progress.commit(is_running=False)
    assert Progress(BrokerLease(0), offset, note).repeated_below == end
    assert re.fullmatch(r"outbox-relay at=0 running=0 suspect=0 ended=(\d+,\d+,?)*", note)
