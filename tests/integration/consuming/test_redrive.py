"""An SQS queue with a redrive policy, which counts the receives of a killing job's neighbours too."""

import json

import pytest

from sinks.sqs.redrive import crashes_of
from tests.harness.consuming import Broker, Shop
from tests.integration.consuming.members import Group, send, take


def sink_with_policy(elasticmq, receives):
    dead = elasticmq.boto().get_queue_attributes(QueueUrl=elasticmq.new_queue(), AttributeNames=["QueueArn"])
    policy = json.dumps({"deadLetterTargetArn": dead["Attributes"]["QueueArn"], "maxReceiveCount": receives})
    return {"type": "sqs", "queue": elasticmq.new_queue(RedrivePolicy=policy), "client": elasticmq.client}


def test_messages_go_to_the_outbox_before_the_queue_gives_them_up(request, elasticmq):
    sink = sink_with_policy(elasticmq, 3)
    send(elasticmq.boto(), sink["queue"], 10)
    source, seen = Group(request, sink).member(), []
    for _ in range(3):
        records = take(source, 10)
        seen.append({(record.crashes >= 2, record.may_be_repeated) for record in records})
        source.release(records)
    assert seen == [{(False, False)}, {(True, True)}, {(True, True)}]


@pytest.mark.parametrize(("most", "stored_at"), [(1, 2), (2, 2), (3, 2), (4, 3), (5, 4), (1000, 4), (None, 4)])
def test_the_receive_at_which_a_message_is_stored(most, stored_at):
    assert [crashes_of(receives, most) >= 2 for receives in range(1, 7)] == [n >= stored_at for n in range(1, 7)]


@pytest.mark.one_case
@pytest.mark.parametrize(("receives", "is_named", "problems"), [(2, False, 1), (2, True, 1), (3, False, 0)])
def test_the_doctor_objects_to_too_few_receives(outbox, elasticmq, receives, is_named, problems):
    sink = sink_with_policy(elasticmq, receives)
    consume, orders = ({"destinations": sink["queue"]}, {"queue": "{kind}"}) if is_named else ({}, {})
    Shop(outbox, Broker("sqs", sink, None), consume=consume, orders=orders)
    report = json.loads(outbox.run_relay("doctor", "--json").stdout)
    assert [one["code"] for one in report["findings"]].count("sqs_dead_letter_policy") == problems
