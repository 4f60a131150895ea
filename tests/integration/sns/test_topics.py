"""The SNS sink against moto, and against the errors of SNS's service model, which moto never gives."""

import json
import re
from contextlib import closing
from urllib.parse import parse_qsl, urlencode

import botocore.session
import pytest
from botocore import awsrequest
from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from cloudevents.core.formats.json import JSONFormat

from sinks.base import DELIVERED, Defer, Reject, SinkConfig, SinkUnavailable
from sinks.doctor import Backlog
from sinks.receipts import Receipts
from sinks.sns.options import SnsOptions
from sinks.sns.sink import SnsSink
from sinks.sns.subscriptions import INTERVALS_S, Verdict
from sinks.testing import batch, message
from tests.harness.sns_responses import ACCEPTED, ACCOUNT, OK, refusal
from tests.servers.base import wait_until
from tests.servers.moto import KEYS
from tests.servers.webhooks import Raw

RAW = {"RawMessageDelivery": "true"}


def opened(client, topic, *, ordered=False, **options):
    return closing(SnsSink(SinkConfig("events", SnsOptions(topic=topic, **options), 60.0, ordered, client)))


def test_fan_out_to_two_queues_in_order_without_duplicates_but_with_replays(moto):
    topic = moto.new_topic(fifo=True)
    raw, wrapped = moto.subscribe(topic, **RAW), moto.subscribe(topic)
    messages = [message(number, key="zoë", payload='["😀 & +", %d]'.encode() % number) for number in range(3)]
    replay = messages[0]._replace(headers={"relay.replay": 1})
    receipts = Receipts(None)
    with opened(moto.client(), topic, ordered=True) as sink:
        for part in (messages, messages, [replay]):
            assert list(sink.send(batch(part, receipts=receipts))) == [DELIVERED] * len(part)
    expected = [(str(one.message_id), one.payload.decode()) for one in [*messages, replay]]
    assert [(one["MessageAttributes"]["message_id"]["StringValue"], one["Body"]) for one in moto.take(raw)] == expected
    notices = [json.loads(one["Body"]) for one in moto.take(wrapped)]
    assert [(one["MessageAttributes"]["message_id"]["Value"], one["Message"]) for one in notices] == expected
    assert receipts.by_id[0].position == notices[-1]["MessageId"]


def test_a_subscription_filters_by_kind_and_gets_cloudevents_with_ten_attributes_at_most(moto):
    topic = moto.new_topic()
    paid = moto.subscribe(topic, **RAW, FilterPolicy='{"kind": ["paid"]}')
    messages = [message(1, kind=kind, headers={f"h-{n}": n for n in range(20)}) for kind in ("paid", "sent")]
    with opened(moto.client(), topic, envelope="cloudevents-structured") as sink:
        assert list(sink.send(batch(messages))) == [DELIVERED] * 2
    (got,) = moto.take(paid)
    assert JSONFormat().read(None, got["Body"]).get_id() == str(messages[0].message_id)
    assert len(got["MessageAttributes"]) == 10


@pytest.mark.parametrize("envelope", ["raw", "cloudevents-structured"])
def test_filter_policies_find_a_named_header_a_number_and_an_array(moto, envelope):
    topic = moto.new_topic()
    policies = [{"tenant": ["acme"]}, {"total": [{"numeric": [">", 9]}]}, {"user_tags": ["new"]}]
    queues = [moto.subscribe(topic, **RAW, FilterPolicy=json.dumps(policy)) for policy in policies]
    headers = {f"h-{n}": n for n in range(8)} | {"tenant": "acme", "total": 10, "user_tags": ["new", 1]}
    options = {"attributes": ["tenant", "total", "user_tags"], "attribute_types": "typed"}
    for keys, expected in (({}, 0), (options, 1)):
        with opened(moto.client(), topic, envelope=envelope, **keys) as sink:
            assert list(sink.send(batch([message(1, headers=headers)]))) == [DELIVERED]
        assert [len(moto.take(queue)) for queue in queues] == [expected] * 3


def test_the_doctor_advises_a_higher_limit_only_where_sns_allows_it(moto):
    topic = moto.new_topic()
    moto.subscribe(topic)

    def command(largest):
        with opened(moto.client(), topic) as sink:
            (found,) = sink.examine(Backlog(largest=largest, destinations=(topic,)), 30)
        return found.command.split()[:3]

    guide = ["relay", "docs", "guides/large-payloads.md"]
    assert (command(300_000), command(2**20 + 1)) == (["aws", "sns", "set-topic-attributes"], guide)
    moto.sns.subscribe(TopicArn=topic, Protocol="https", Endpoint="https://127.0.0.1/never-called")
    assert command(300_000) == guide


def test_a_missing_topic_waits_alone_and_a_bad_message_dies_alone(moto):
    moto.subscribe(topic := moto.new_topic())
    name = topic.rpartition(":")[2]
    messages = [message(1, kind=kind) for kind in (name, "missing", "a:b")]
    messages.append(message(2, kind=name, payload=b'"%b"' % (b"x" * 256 * 1024)))
    with opened(moto.client(), ACCOUNT + ":{kind}") as sink:
        outcomes = sink.send(batch(messages))
    assert [type(outcome) for outcome in outcomes] == [type(DELIVERED), Defer, Reject, Reject]
    assert (outcomes[1].destination, outcomes[1].reason[:13]) == (f"{ACCOUNT}:missing", "topic missing")
    assert outcomes[3].reason.endswith("limit 262144")


def test_messages_wait_while_their_topic_has_no_subscription(moto, monkeypatch):
    monkeypatch.setitem(INTERVALS_S, Verdict.KEEPS, 0.0)
    topic = moto.new_topic()
    with opened(moto.client(), topic) as sink:
        (outcome,) = sink.send(batch([message(1)]))
        assert (type(outcome), outcome.destination, moto.accepted(topic)) == (Defer, topic, [])
        queue = moto.subscribe(topic)
        wait_until(lambda: list(sink.send(batch([message(1)]))) == [DELIVERED], interval=0.1)
        assert len(moto.take(queue)) == 1
        (subscription,) = moto.sns.list_subscriptions_by_topic(TopicArn=topic)["Subscriptions"]
        moto.sns.unsubscribe(SubscriptionArn=subscription["SubscriptionArn"])
        assert list(sink.send(batch([message(2)]))) == [outcome]
        moto.sns.create_topic(Name=f"{topic.rpartition(':')[2]}-shadow")
        assert list(sink.send(batch([message(3, headers={"relay.shadow": "apart"})]))) == [DELIVERED]
    with opened(moto.client(), topic, allow_loss=True) as sink:
        assert list(sink.send(batch([message(2)]))) == [DELIVERED]
        assert list(sink.examine(Backlog(destinations=(topic,)), 30)) == []


def topic_answers(subscriptions, attributes, next_page=""):
    """Answer with these subscriptions' ARNs and these attributes. None denies the call."""

    def answer(request):
        if b"Action=PublishBatch" in request.body:
            return ACCEPTED
        if b"Action=ListSubscriptionsByTopic" in request.body and subscriptions is not None:
            members = "".join(f"<member><SubscriptionArn>{arn}</SubscriptionArn></member>" for arn in subscriptions)
            call, content = "ListSubscriptionsByTopic", f"<Subscriptions>{members}</Subscriptions>{next_page}"
        elif b"Action=GetTopicAttributes" in request.body and attributes is not None:
            entries = "".join(
                f"<entry><key>{key}</key><value>{text}</value></entry>" for key, text in attributes.items()
            )
            call, content = "GetTopicAttributes", f"<Attributes>{entries}</Attributes>"
        else:
            return refusal(403, "AuthorizationError", "no")
        return Raw([OK, f"<R><{call}Result>{content}</{call}Result></R>".encode()])

    return answer


@pytest.mark.parametrize(
    ("name", "subscriptions", "attributes", "is_sent"),
    [
        ("a", ["PendingConfirmation"], {}, False),
        ("a", [], None, False),
        ("a", None, {"SubscriptionsConfirmed": 0}, False),
        ("a", None, {"SubscriptionsConfirmed": 1}, True),
        ("a.fifo", [], {"ArchivePolicy": '{"MessageRetentionPeriod": 7}'}, True),
        ("a.fifo", [], None, True),
    ],
)
def test_only_a_topic_that_is_seen_to_drop_messages_gets_none(receiver, name, subscriptions, attributes, is_sent):
    receiver.answer = topic_answers(subscriptions, attributes)
    with opened({**KEYS, "endpoint_url": receiver.url}, f"{ACCOUNT}:{name}") as sink:
        assert (list(sink.send(batch([message(1)]))) == [DELIVERED]) == is_sent


def test_a_subscription_may_be_on_the_page_after_a_short_one(receiver):
    receiver.answer = topic_answers(["PendingConfirmation"], {}, "<NextToken>2</NextToken>")
    with opened({**KEYS, "endpoint_url": receiver.url}, f"{ACCOUNT}:a") as sink:
        assert list(sink.send(batch([message(1)]))) == [DELIVERED]


def test_a_sink_that_may_not_list_subscriptions_follows_their_count_and_does_not_keep_asking(receiver, monkeypatch):
    for verdict in (Verdict.KEEPS, Verdict.DROPS):
        monkeypatch.setitem(INTERVALS_S, verdict, 0.0)
    with opened({**KEYS, "endpoint_url": receiver.url}, f"{ACCOUNT}:a") as sink:
        for count in (1, 0, 1):
            receiver.answer = topic_answers(None, {"SubscriptionsConfirmed": count})
            assert (list(sink.send(batch([message(1)]))) == [DELIVERED]) == bool(count)
    assert sum(b"Action=ListSubscriptionsByTopic" in request.body for request in receiver.requests) == 1


def test_a_throttled_look_at_the_subscriptions_stops_nothing(receiver, monkeypatch):
    monkeypatch.setitem(INTERVALS_S, Verdict.KEEPS, 0.0)
    receiver.answer = topic_answers([f"{ACCOUNT}:a:1"], {})
    with opened({**KEYS, "endpoint_url": receiver.url}, f"{ACCOUNT}:a") as sink:
        assert list(sink.send(batch([message(1)]))) == [DELIVERED]
        receiver.answer = lambda request: (
            ACCEPTED if b"Action=PublishBatch" in request.body else refusal(400, "Throttling", "Rate exceeded")
        )
        assert list(sink.send(batch([message(2)]))) == [DELIVERED]


def test_the_doctor(moto):
    topic = moto.new_topic()

    def codes(arn, largest=0):
        with opened(moto.client(), arn) as sink:
            return [found.kind.code for found in sink.examine(Backlog(largest=largest, destinations=(arn,)), 30)]

    assert codes(f"{ACCOUNT}:missing") == ["sns_topic_missing"]
    assert codes(topic, 300_000) == ["sns_size_limit", "sns_no_subscription"]
    moto.subscribe(topic)
    assert codes(topic) == []


def test_only_an_error_about_the_content_counts_an_attempt_or_kills(receiver):
    model = botocore.session.Session().get_service_model("sns").operation_model("PublishBatch")
    errors = [(one.metadata["error"]["httpStatusCode"], one.error_code, "no") for one in model.error_shapes]
    errors += [(400, "InvalidParameter", "Invalid parameter: TopicArn"), (400, "Throttling", "Rate exceeded")]
    conclusive = {}
    with opened({**KEYS, "endpoint_url": receiver.url}, f"{ACCOUNT}:a", size_limit=1024, allow_loss=True) as sink:
        for error in errors:
            receiver.answer = lambda request, error=error: refusal(*error)
            try:
                (outcome,) = sink.send(batch([message(1)]))
            except SinkUnavailable:
                continue
            if not isinstance(outcome, Defer):
                conclusive[error[1:]] = type(outcome).__name__
    assert conclusive == {
        ("InvalidParameter", "no"): "Retry",
        ("ParameterValueInvalid", "no"): "Retry",
        ("ValidationException", "no"): "Retry",
        ("BatchRequestTooLong", "no"): "Reject",
    }


@pytest.mark.parametrize("signature", ["v4", "v2"])
def test_a_request_has_the_form_that_botocore_sends(receiver, signature):
    receiver.answer = lambda request: ACCEPTED
    client, topic = {**KEYS, "endpoint_url": receiver.url}, f"{ACCOUNT}:a"
    one = message(1, payload='"Zoë \U0001f600 & + = %20 ~"'.encode(), headers={"é": 1, "a.b": "c/d"})
    with opened(client | {"config": {"signature_version": signature}}, topic, size_limit=1024, allow_loss=True) as sink:
        assert list(sink.send(batch([one]))) == [DELIVERED]
    (request,) = receiver.requests
    form = dict(parse_qsl(request.body.decode(), strict_parsing=True))
    assert form["PublishBatchRequestEntries.member.1.Message"] == one.payload.decode()
    assert request.body == AWSRequest("POST", receiver.url, data=form).body
    assert ("Signature" in form, "Authorization" in request.headers) == (signature == "v2", signature == "v4")


def test_a_form_is_encoded_once_and_signed_as_it_is_sent(receiver, monkeypatch):
    encoded = []
    monkeypatch.setattr(awsrequest, "urlencode", lambda form, **how: encoded.append(form) or urlencode(form, **how))
    receiver.answer = lambda request: ACCEPTED
    with opened({**KEYS, "endpoint_url": receiver.url}, f"{ACCOUNT}:a", size_limit=1024, allow_loss=True) as sink:
        assert list(sink.send(batch([message(1, payload='"Zoë & +"'.encode())]))) == [DELIVERED]
    assert len(encoded) == 1
    (request,) = receiver.requests
    names, signature = re.findall(r"(?:SignedHeaders|Signature)=([^,]+)", request.headers["Authorization"])
    arrived = AWSRequest("POST", receiver.url, {name: request.headers[name] for name in names.split(";")}, request.body)
    arrived.context["timestamp"] = request.headers["X-Amz-Date"]
    signer = SigV4Auth(Credentials(KEYS["aws_access_key_id"], KEYS["aws_secret_access_key"]), "sns", "eu-central-1")
    assert signature == signer.signature(signer.string_to_sign(arrived, signer.canonical_request(arrived)), arrived)


def test_publishing_needs_no_other_permission(receiver):
    receiver.answer = lambda request: (
        ACCEPTED if b"Action=PublishBatch" in request.body else refusal(403, "AuthorizationError", "no")
    )
    with opened({**KEYS, "endpoint_url": receiver.url}, f"{ACCOUNT}:a") as sink:
        assert list(sink.send(batch([message(1)]))) == [DELIVERED]
        (finding,) = sink.examine(Backlog(destinations=(f"{ACCOUNT}:a",)), 30)
    assert finding.kind.code == "not_checked"


def test_the_doctor_names_the_permission_that_it_lacks_for_subscriptions(receiver):
    attributes = Raw([OK, b"<R><GetTopicAttributesResult><Attributes/></GetTopicAttributesResult></R>"])
    receiver.answer = lambda request: (
        attributes if b"Action=GetTopicAttributes" in request.body else refusal(403, "AuthorizationError", "no")
    )
    with opened({**KEYS, "endpoint_url": receiver.url}, f"{ACCOUNT}:a") as sink:
        (finding,) = sink.examine(Backlog(destinations=(f"{ACCOUNT}:a",)), 30)
    assert (finding.kind.code, "sns:ListSubscriptionsByTopic" in str(finding)) == ("not_checked", True)


@pytest.mark.parametrize(("limit", "refusals"), [(256 * 1024, 0), (130_000, 1), (2**20, 0)])
def test_calls_fit_a_topic_whose_limit_may_not_be_read(receiver, limit, refusals):
    calls = []

    def answer(request):
        if b"Action=PublishBatch" not in request.body:
            return refusal(403, "AuthorizationError", "no")
        count = request.body.count(b".Id=")
        calls.append(count if request.body.count(b"x" * 1000) * 1000 <= limit else None)
        if calls[-1] is None:
            return refusal(400, "BatchRequestTooLong", "no")
        members = b"".join(b"<member><Id>%d</Id></member>" % number for number in range(count))
        return Raw([OK, b"<R><PublishBatchResult><Successful>%b</Successful></PublishBatchResult></R>" % members])

    receiver.answer = answer
    messages = [message(number, payload=b'"%b"' % (b"x" * 30_000)) for number in range(24)]
    with opened({**KEYS, "endpoint_url": receiver.url}, f"{ACCOUNT}:a", in_flight=1) as sink:
        assert list(sink.send(batch(messages))) == [DELIVERED] * 24
        assert calls.count(None) == refusals
        calls.clear()
        assert list(sink.send(batch(messages))) == [DELIVERED] * 24
        assert {*calls} == ({4} if refusals else {8})
        (outcome,) = sink.send(batch([message(1, payload=b'"%b"' % (b"x" * 300_000))]))
        assert (outcome == DELIVERED) == (limit == 2**20)


@pytest.mark.parametrize("size_limit", [None, 1024], ids=["look-up", "send"])
@pytest.mark.parametrize("page", [b"<html><p>It works</p></html>", b"Cannot handle: hunter2"])
def test_an_endpoint_that_is_not_sns_is_an_outage_and_is_not_quoted(receiver, page, size_limit):
    receiver.answer = lambda request: Raw([OK, page])
    with (
        opened({**KEYS, "endpoint_url": receiver.url}, f"{ACCOUNT}:a", size_limit=size_limit) as sink,
        pytest.raises(SinkUnavailable) as caught,
    ):
        sink.send(batch([message(1, payload=b'"hunter2"')]))
    assert "hunter2" not in caught.value.reason
