"""Queues and topics of one name in two regions. moto keeps regions apart, as AWS does."""

from contextlib import closing
from uuid import uuid4

import boto3
import pytest

from sinks.base import DELIVERED, BadClient, BadOption, Reject, SinkConfig, SinkUnavailable
from sinks.sns.options import SnsOptions
from sinks.sns.sink import SnsSink
from sinks.testing import batch, message
from sinks.window import Wanted
from tests.harness.facts import Facts
from tests.harness.sqs_sinks import opened, send
from tests.servers.moto import REGION

OTHER = "us-west-2"
FORMS = [
    "arn:aws:sqs:{region}:123456789012:{name}",
    "https://sqs.{region}.amazonaws.com/123456789012/{name}",
    "https://vpce-0a1b.sqs.{region}.vpce.amazonaws.com/123456789012/{name}",
]


@pytest.fixture(autouse=True)
def _no_metadata_service(monkeypatch):
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")


@pytest.fixture
def twins(moto):
    """The name of a queue that both regions have, and a function that counts its messages in each."""
    name = str(uuid4())
    with closing(boto3.Session().client("sqs", region_name=OTHER, **moto.client())) as other:
        queues = [(client, client.create_queue(QueueName=name)["QueueUrl"]) for client in (moto.sqs, other)]
        count = "ApproximateNumberOfMessages"
        yield (
            name,
            lambda: [
                int(client.get_queue_attributes(QueueUrl=url, AttributeNames=[count])["Attributes"][count])
                for client, url in queues
            ],
        )


@pytest.mark.parametrize("form", FORMS)
def test_an_address_chooses_the_region_before_the_environment(moto, twins, form, monkeypatch):
    name, counts = twins
    monkeypatch.setenv("AWS_DEFAULT_REGION", REGION)
    with opened(moto.client(), queue=form.format(region=OTHER, name=name)) as sink:
        assert send(sink, [message(1)]) == [DELIVERED]
    assert counts() == [0, 1]


@pytest.mark.parametrize("name", ["orders", "{kind}"])
@pytest.mark.parametrize("form", FORMS)
@pytest.mark.parametrize(("client", "keys"), [({}, {"region": REGION}), ({"region_name": REGION}, {})])
def test_an_address_in_another_region_than_the_sinks_is_refused_at_the_start(moto, form, name, client, keys):
    queue = form.format(region=OTHER, name=name)
    with pytest.raises(BadOption) as caught, opened(moto.client() | client, queue=queue, **keys):
        pass
    assert str(caught.value) == Facts(f"{REGION} ... {OTHER}")


@pytest.mark.parametrize("envelope", ["raw", "celery"])
@pytest.mark.parametrize("form", FORMS)
def test_a_message_for_another_region_is_rejected_and_the_others_arrive(moto, twins, form, envelope, monkeypatch):
    name, counts = twins
    monkeypatch.setenv("AWS_DEFAULT_REGION", REGION)
    messages = [message(1, headers={"queue": form.format(region=one, name=name)}) for one in (OTHER, REGION)]
    with opened(moto.client(), queue="{header.queue}", envelope=envelope) as sink:
        refused, sent = send(sink, messages)
    assert isinstance(refused, Reject)
    assert refused.reason == Facts(f"{REGION} ... {OTHER}")
    assert (sent, counts()) == (DELIVERED, [1, 0])


def test_an_arn_of_another_partition_is_rejected(moto, twins):
    name, counts = twins
    arn = f"arn:aws-cn:sqs:{REGION}:123456789012:{name}"
    with opened(moto.client(), queue="{header.queue}", region=REGION) as sink:
        (refused,) = send(sink, [message(1, headers={"queue": arn})])
    assert isinstance(refused, Reject)
    assert counts() == [0, 0]


def test_the_look_up_of_an_arn_names_its_account(moto, twins):
    asked = []
    with opened(moto.client(), queue=f"arn:aws:sqs:{REGION}:210987654321:{twins[0]}") as sink:
        events = sink._open().boto.meta.events
        events.register("provide-client-params.sqs.GetQueueUrl", lambda params, **_: asked.append(params))
        send(sink, [message(1)])
    assert asked == [{"QueueOwnerAWSAccountId": "210987654321", "QueueName": twins[0]}]


def test_a_window_does_not_count_the_queue_of_the_same_name_in_the_sinks_region(moto, twins):
    wanted = Wanted(depth=True, queues=(FORMS[0].format(region=OTHER, name=twins[0]),))
    with opened(moto.client(), queue=twins[0], region=REGION) as sink, pytest.raises(SinkUnavailable) as caught:
        sink.load(wanted)
    assert str(caught.value) == Facts(f"{REGION} ... {OTHER}")


def test_a_topic_gets_its_messages_in_its_own_region_or_the_sink_is_refused(moto, monkeypatch):
    monkeypatch.setenv("AWS_DEFAULT_REGION", REGION)
    near = moto.new_topic()
    with closing(boto3.Session().client("sns", region_name=OTHER, **moto.client())) as other:
        far = other.create_topic(Name=near.rpartition(":")[2])["TopicArn"]
    with closing(SnsSink(SinkConfig("events", SnsOptions(topic=far, allow_loss=True), client=moto.client()))) as sink:
        assert list(sink.send(batch([message(1)]))) == [DELIVERED]
    assert [len(moto.accepted(topic)) for topic in (near, far)] == [0, 1]
    with pytest.raises(BadClient):
        SnsSink(SinkConfig("events", SnsOptions(topic=far), client=moto.client() | {"region_name": REGION}))
