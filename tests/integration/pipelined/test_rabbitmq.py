"""The RabbitMQ sink against a real node. It is one file, so that one test process starts the node."""

from __future__ import annotations

import json
from contextlib import contextmanager
from functools import partial
from unittest.mock import ANY
from uuid import uuid4

import psycopg
import pytest
from cloudevents.core.bindings.rabbitmq import RabbitMQMessage, from_rabbitmq_event

from relay.claims.outages.circuit import PROBE_MESSAGES
from sinks.base import DELIVERED, Defer, Reject, Retry, SinkUnavailable, read_headers
from sinks.doctor import Backlog
from sinks.key_order import AFTER_FAILURE
from sinks.rabbitmq import errors
from sinks.rabbitmq.sink import RabbitMqSink
from sinks.receipts import Receipts
from sinks.testing.messages import batch, message
from sinks.window import Wanted
from tests.harness.buckets import Bucket
from tests.harness.cutover import PATIENT
from tests.servers.base import LOCALHOST, free_port, wait_until
from tests.servers.celery_worker import celery_worker_on_rabbitmq
from tests.servers.proxy import Direction, FaultProxy
from tests.servers.rabbitmq import IN_URL, MAX_MESSAGE_SIZE, PASSWORD, run_rabbitmq

COUNT_CLAIMS = """
create table claims_made ();
create function count_claim() returns trigger language plpgsql
    as 'begin insert into public.claims_made default values; return null; end';
create trigger count_claim after insert on relay.claims for each row execute function count_claim()
"""


@pytest.fixture
def sink(new_sink, rabbitmq):
    return partial(new_sink, RabbitMqSink, url=rabbitmq.url())


@pytest.fixture
def queue(rabbitmq):
    return rabbitmq.new_queue()


def numbers(deliveries):
    return [json.loads(one.body)[0] for one in deliveries]


def codes(sink, *destinations):
    return [finding.kind.code for finding in sink.examine(Backlog(destinations=destinations), 30)]


def test_a_message_s_parts(rabbitmq, sink, queue):
    headers = read_headers('{"traceparent": "00-a-b-01", "price": 1.50, "zoë": {"a": null}, "relay.replay": 3}')
    one = message(1, kind=queue, key="zoë", headers=headers)
    image = message(2, kind=queue, payload=None, body=b"\xff", headers={"Content-Type": "image/png"})
    receipts = Receipts(None)
    assert sink().send(batch([one, image], receipts=receipts)) == [DELIVERED] * 2
    first, second = (delivery.properties for delivery in rabbitmq.take(queue))
    assert (first.message_id, first.type, first.delivery_mode) == (str(one.message_id), queue, 2)
    assert (first.timestamp, first.content_type, second.content_type) == (1764445000, "application/json", "image/png")
    assert first.headers == {
        "key": "zoë",
        "created_at": "2025-11-29T19:36:40.123457Z",
        "traceparent": "00-a-b-01",
        "price": "1.50",
        "zoë": '{"a":null}',
        "relay.replay": "3",
    }
    assert (receipts.by_id[1].destination, receipts.in_doubt) == (queue, set())


def test_headers_that_the_broker_acts_on_arrive_packed_and_route_nothing(rabbitmq, sink, queue):
    other = rabbitmq.new_queue()
    headers = {"CC": [other], "BCC": other, "x-death": "x", "key": "forged", "n" * 256: 1, "headers": 2}
    assert sink().send(batch([message(1, kind=queue, headers=headers)])) == [DELIVERED]
    (delivery,) = rabbitmq.take(queue)
    assert delivery.properties.headers.keys() == {"created_at", "headers"}
    assert json.loads(delivery.properties.headers["headers"]) == headers
    assert rabbitmq.take(other) == []


@pytest.mark.parametrize("envelope", ["raw", "cloudevents", "cloudevents-structured", "celery"])
def test_only_a_marked_shadow_copy_reaches_the_real_queue(rabbitmq, sink, queue, envelope):
    copies = [message(1, headers={"relay.shadow": mode}) for mode in ("apart", "marked")]
    apart, marked = sink(routing_key=queue, envelope=envelope).send(batch(copies))
    assert (type(apart), marked) == (Reject, DELIVERED)
    assert [one.properties.headers["relay.shadow"] for one in rabbitmq.take(queue)] == ["marked"]


def test_a_key_stays_one_word_of_the_routing_key(rabbitmq, sink, queue):
    rabbitmq.bind(queue, queue, "*.order.made")
    messages = [message(number, kind="order.made", key=key) for number, key in enumerate(["a.b", "a%2Eb"])]
    assert sink(exchange=queue, routing_key="{key}.{kind}").send(batch(messages)) == [DELIVERED] * 2
    assert [one.routing_key for one in rabbitmq.take(queue)] == ["a%2Eb.order.made", "a%252Eb.order.made"]


@pytest.mark.parametrize("envelope", ["cloudevents", "cloudevents-structured"])
def test_the_cloudevents_sdk_reads_it(rabbitmq, sink, queue, envelope):
    one = message(1, kind="order made", key="zoë", headers={"tenant": "a", "ce-id": "forged", "CC": "x"})
    assert sink(routing_key=queue, envelope=envelope, source="/shop").send(batch([one])) == [DELIVERED]
    ((_, properties, body),) = rabbitmq.take(queue)
    event = from_rabbitmq_event(RabbitMQMessage(properties.headers, properties.content_type, body))
    assert (event.get_id(), event.get_type(), event.get_source()) == (str(one.message_id), "order made", "/shop")
    assert (event.get_extension("partitionkey"), event.get_extension("tenant")) == ("zoë", "a")
    assert event.get_data() == [1, "payload"]


def test_an_unroutable_message_holds_back_only_its_key(rabbitmq, sink, queue):
    nowhere = uuid4().hex
    plan = [(queue, "a"), (nowhere, "a"), (queue, "a"), (queue, "b"), (queue, "b")]
    messages = [message(number, kind=kind, key=key) for number, (kind, key) in enumerate(plan)]
    unroutable = Defer(errors.unroutable(""), nowhere)
    assert sink(ordered=True).send(batch(messages)) == [DELIVERED, unroutable, AFTER_FAILURE, DELIVERED, DELIVERED]
    assert numbers(rabbitmq.take(queue)) == [0, 3, 4]


def test_unroutable_messages_wait_without_attempts_until_their_queue_is_bound(rabbitmq, queue, running, write):
    rabbitmq.bind(queue, queue, "bound")
    with running(type="rabbitmq", url=rabbitmq.url(), exchange=queue) as relays:
        write("late", "bound")
        wait_until(lambda: "destination_unavailable" in relays.log() and relays.backlog() == 1, timeout=90)
        rabbitmq.bind(queue, queue, "late")
        wait_until(relays.drained)
    assert numbers(rabbitmq.take(queue)) == [2, 1]


def test_an_event_without_a_subscriber_is_dropped_and_counted_and_its_key_goes_on(rabbitmq, queue, outbox):
    for kind in ("created", "paid"):
        rabbitmq.bind(queue, queue, kind)
    keys = {"type": "rabbitmq", "url": rabbitmq.url(), "exchange": queue, "order": "key", "unroutable": "drop"}
    outbox.configure({"main": keys | PATIENT})
    for kind in ("created", "viewed", "paid"):
        outbox.insert(kind=kind, key="order 1")
    with outbox.relay() as relay:
        outbox.wait_until_empty()
        wait_until(lambda: relay.metric("relay_unroutable_dropped_total", sink="main") == 1)
    assert [one.routing_key for one in rabbitmq.take(queue)] == ["created", "paid"]
    assert outbox.count(table="dead") == 0


def test_drop_keeps_what_a_full_queue_or_a_missing_exchange_refuses(rabbitmq, sink):
    full = rabbitmq.new_queue(max_length=0, overflow="reject-publish")
    rabbitmq.bind(full, full, "made")
    one = sink(exchange="{header.to}", unroutable="drop")
    outcomes = one.send(batch([message(1, kind="made", headers={"to": to}) for to in (full, uuid4().hex)]))
    assert ([type(outcome) for outcome in outcomes], one.messages_dropped) == ([Defer, Defer], 0)


def test_messages_choose_their_exchange_and_a_missing_one_holds_back_no_other(rabbitmq, sink, queue):
    rabbitmq.bind(queue, f"{queue}.a", "#")
    one = sink(exchange=queue + ".{header.tenant}", routing_key="made")
    messages = [message(number, headers={"tenant": tenant}) for number, tenant in enumerate("aaba")]
    *outcomes, without = one.send(batch([*messages, message(4)]))
    late = one.destination(messages[2])
    assert outcomes == [DELIVERED, DELIVERED, Defer(ANY, late), DELIVERED]
    assert (type(without), one.sole_destination) == (Reject, None)
    assert numbers(rabbitmq.take(queue)) == [0, 1, 3]
    assert codes(one, one.destination(messages[0]), late) == ["not_checked", "rabbitmq_exchange_missing"]
    rabbitmq.bind(queue, f"{queue}.b", "#")
    assert one.send(batch(messages[2:3])) == [DELIVERED]


def test_a_writer_cannot_choose_the_default_exchange_or_one_of_rabbitmq_s_own(rabbitmq, sink, queue):
    names = ["", "amq.default", "amq.rabbitmq.log", "celeryev", "x" * 256, "{header.to}"]
    messages = [message(1, kind=queue, headers={"to": name}) for name in names]
    outcomes = sink(exchange="{header.to}").send(batch(messages))
    assert [type(outcome) for outcome in outcomes] == [Reject] * 5 + [Defer]
    assert rabbitmq.take(queue) == []


def test_the_broker_acts_on_priority_and_expiration(rabbitmq, sink):
    expired = rabbitmq.new_queue()
    queue = rabbitmq.new_queue(max_priority=9, dead_letter_exchange="", dead_letter_routing_key=expired)
    properties = {name: f"{{header.{name}}}" for name in ("priority", "expiration", "correlation_id", "reply_to")}
    headers = [
        {},
        {"priority": 9, "expiration": "1h", "correlation_id": 7, "reply_to": "replies"},
        {"priority": "5", "expiration": 315_360_000_000},
    ]
    messages = [message(number, kind=queue, headers=one) for number, one in enumerate(headers)]
    one = sink(properties=properties)
    # A message expires only at the head of its queue.
    assert one.send(batch([message(3, kind=queue, headers={"expiration": 0})])) == [DELIVERED]
    wait_until(lambda: numbers(rabbitmq.take(expired)) == [3])
    assert one.send(batch(messages)) == [DELIVERED] * 3
    assert [[getattr(one.properties, name) for name in properties] for one in rabbitmq.take(queue)] == [
        [9, "3600000", "7", "replies"],
        [5, "315360000000", None, None],
        [None] * 4,
    ]


def test_a_payload_above_max_message_size_arrives_by_reference(rabbitmq, sink, queue, moto):
    bucket = Bucket(moto)
    one = message(1, kind=queue, payload=None, body=b"\xff" * (MAX_MESSAGE_SIZE + 1))
    with bucket.before(sink()) as wrapped:
        assert [wrapped.send(batch([one])) for _ in range(2)] == [[Retry(ANY, counted=False)], [DELIVERED]]
    ((_, properties, body),) = rabbitmq.take(queue)
    assert bucket.resolve(body, properties.headers) == one.body


def test_a_message_that_would_fit_does_not_overtake_one_that_a_full_queue_refused(rabbitmq, sink):
    small, large = rabbitmq.new_queue(max_length=1, overflow="reject-publish"), rabbitmq.new_queue()
    messages = [message(number, kind=kind, key="a") for number, kind in enumerate([small, small, large])]
    assert sink(ordered=True).send(batch(messages)) == [DELIVERED, Defer(errors.NACKED, small), AFTER_FAILURE]
    assert rabbitmq.take(large) == []


@pytest.mark.one_case
@pytest.mark.parametrize("routing_key", ["orders", "{kind}"])
def test_a_full_queue_costs_its_neighbours_few_copies(rabbitmq, running, write, relay_database_url, routing_key):
    """Every message that the full queue refuses leaves a copy in the healthy one."""
    exchange = uuid4().hex
    full, healthy = rabbitmq.new_queue(max_length=10, overflow="reject-publish"), rabbitmq.new_queue()
    for queue in (full, healthy):
        rabbitmq.bind(queue, exchange, "orders")
    with psycopg.connect(relay_database_url, autocommit=True) as conn, rabbitmq.channel() as channel:
        conn.execute(COUNT_CLAIMS)
        with running(type="rabbitmq", url=rabbitmq.url(), exchange=exchange, routing_key=routing_key):
            write(*["orders"] * 300)
            # A slow consumer makes room for one message at a time, so that each probe is partly accepted.
            for _ in range(12):
                wait_until(lambda: channel.queue_declare(full, passive=True).method.message_count == 10, timeout=90)
                channel.basic_get(full, auto_ack=True)
        (probes,) = conn.execute("select count(*) - 1 from claims_made").fetchone()
    copies = numbers(rabbitmq.take(healthy))
    assert set(copies) == set(range(1, 301))
    assert len(copies) - 300 <= PROBE_MESSAGES + 4 * probes


def test_a_full_quorum_queue_loses_nothing(rabbitmq, sink):
    queue = rabbitmq.new_queue(kind="quorum", max_length=2, overflow="reject-publish")
    messages = [message(number, kind=queue, key="a") for number in range(50)]
    outcomes = sink(ordered=True).send(batch(messages))
    taken = outcomes.index(Defer(errors.NACKED, queue))
    assert numbers(rabbitmq.take(queue)) == list(range(taken))


def test_an_oversized_message_is_found_among_others_and_the_next_causes_no_duplicates(rabbitmq, sink, queue):
    messages = [message(number) for number in range(250)]
    messages[10] = message(10, payload=b"[10]" + b" " * MAX_MESSAGE_SIZE)
    one = sink(routing_key=queue)
    for exact in (False, True):
        outcomes = one.send(batch(messages))
        assert f"max size {MAX_MESSAGE_SIZE}" in outcomes[10].reason
        assert [type(outcome) for outcome in outcomes if outcome != DELIVERED] == [Reject]
        arrived = numbers(rabbitmq.take(queue))
        assert sorted(arrived if exact else set(arrived)) == [number for number in range(250) if number != 10]


def test_headers_that_fit_no_frame_do_not_end_the_connection(rabbitmq, sink, queue):
    messages = [message(size, headers={"h": "x" * size}) for size in (131_072, 129_000)]
    rejected, delivered = sink(routing_key=queue).send(batch(messages))
    assert (type(rejected), delivered) == (Reject, DELIVERED)
    assert numbers(rabbitmq.take(queue)) == [129_000]


def test_a_denied_routing_key_stops_no_other_and_its_probes_cause_no_duplicates(rabbitmq, sink, queue):
    rabbitmq.bind(queue, "amq.topic", f"*.{queue}")
    one = sink(url=rabbitmq.url("narrow"), exchange="amq.topic", routing_key=f"{{kind}}.{queue}")
    messages = [message(number, kind="closed" if number == 3 else "open") for number in range(6)]
    for exact in (False, True):
        outcomes = one.send(batch(messages))
        assert (type(outcomes[3]), outcomes[3].destination) == (Defer, f"closed.{queue}")
        assert outcomes.count(DELIVERED) == 5
        arrived = numbers(rabbitmq.take(queue))
        assert sorted(arrived if exact else set(arrived)) == [0, 1, 2, 4, 5]
    assert codes(one, f"open.{queue}", f"closed.{queue}") == ["not_checked", "rabbitmq_denied"]
    assert codes(one) == ["not_checked"]
    assert rabbitmq.take(queue) == [], "the doctor delivers nothing"


@pytest.mark.parametrize(
    ("user", "exchange", "reason", "code"),
    [
        ("relay", "misspelt", "no exchange 'misspelt'", "rabbitmq_exchange_missing"),
        ("narrow", "amq.direct", "access to exchange 'amq.direct'", "rabbitmq_denied"),
    ],
)
def test_a_mistake_about_the_exchange_is_an_outage_that_the_doctor_finds(rabbitmq, sink, user, exchange, reason, code):
    one = sink(url=rabbitmq.url(user), exchange=exchange)
    with pytest.raises(SinkUnavailable, match=reason):
        one.send(batch([message(1), message(2)]))
    assert codes(one) == ["not_checked", code]


def test_the_doctor_examines_the_queues_of_the_default_exchange(rabbitmq, sink, queue):
    one = sink()
    assert codes(one, queue) == []
    one.send(batch([message(1, kind=queue)]))
    assert codes(one, "misspelt", queue) == ["rabbitmq_queue_missing", "rabbitmq_no_consumers"]
    assert numbers(rabbitmq.take(queue)) == [1]


@pytest.mark.parametrize(
    ("url", "reason"),
    [
        ("amqp://relay:wrong-s3cret@{host}:{port}", "ACCESS_REFUSED"),
        ("amqp://relay:{password}@{host}:{port}/misspelt", "vhost misspelt not found"),
        ("amqp://relay:{password}@{host}:{closed}", "ConnectionRefusedError"),
        ("amqps://relay:{password}@{host}:{tls}", "certificate verify failed"),
    ],
)
def test_a_failed_connection_names_its_cause_and_no_secret(rabbitmq, sink, caplog, url, reason):
    caplog.set_level("DEBUG")
    url = url.format(host=LOCALHOST, port=rabbitmq.port, tls=rabbitmq.tls_port, closed=free_port(), password=IN_URL)
    with pytest.raises(SinkUnavailable, match=reason) as raised:
        sink(url=url).open()
    assert "s3cret" not in raised.value.reason + caplog.text


def test_tls_with_a_client_certificate_and_a_server_that_is_down(rabbitmq, sink, queue):
    url = f"amqps://relay:{IN_URL}@{LOCALHOST}:{free_port()},{LOCALHOST}:{rabbitmq.tls_port}/%2F"
    for _ in range(4):
        one = sink(url=url, **rabbitmq.certificates._asdict())
        assert one.send(batch([message(1, kind=queue)])) == [DELIVERED]
    with pytest.raises(SinkUnavailable):
        sink(url=url, ca_file=rabbitmq.certificates.ca_file).open()


@pytest.mark.long
def test_a_certificate_alone_logs_in(new_sink):
    settings = "auth_mechanisms.1 = PLAIN\nauth_mechanisms.2 = EXTERNAL\nssl_cert_login_from = common_name"
    with run_rabbitmq(plugins=["rabbitmq_auth_mechanism_ssl"], settings=settings) as node:
        one = new_sink(RabbitMqSink, url=f"amqps://{LOCALHOST}:{node.tls_port}", **node.certificates._asdict())
        assert one.send(batch([message(1, kind=node.new_queue())])) == [DELIVERED]


def test_an_idle_connection_sends_heartbeats_and_a_lost_one_is_replaced(rabbitmq, sink, queue):
    with FaultProxy.before(rabbitmq.url()) as proxy:
        one = sink(url=proxy.url(rabbitmq.url()), routing_key=queue, heartbeat="2s")
        one.open()
        sent = proxy.forwarded(Direction.TO_SERVER)
        wait_until(lambda: proxy.forwarded(Direction.TO_SERVER) >= sent + 8, what="a heartbeat")
        proxy.cut()
        wait_until(lambda: one._link[1].failure)
        assert one.send(batch([message(1)])) == [DELIVERED]


def test_a_silent_broker_leaves_the_messages_in_doubt(rabbitmq, sink, queue):
    with FaultProxy.before(rabbitmq.url()) as proxy:
        one = sink(url=proxy.url(rabbitmq.url()), routing_key=queue, send_timeout=1)
        wait_until(lambda: one.send(batch([message(0)])) == [DELIVERED])
        proxy.stall(Direction.TO_CLIENT)
        receipts = Receipts(None)
        with pytest.raises(SinkUnavailable, match="no answer") as raised:
            one.send(batch([message(1)], receipts=receipts))
        assert (raised.value.unknown, receipts.in_doubt) == (True, {1})


@pytest.mark.long
def test_a_quorum_queue_that_does_not_confirm_stops_no_other(rabbitmq, sink, queue):
    stuck = rabbitmq.new_queue(kind="quorum")
    one = sink(send_timeout=3)
    wait_until(lambda: one.send(batch([message(0, kind=stuck)])) == [DELIVERED])
    process = f"'%2F_{stuck}'"
    rabbitmq.evaluate(f"sys:suspend({process})")
    try:
        outcomes = one.send(batch([message(1, kind=stuck), message(2, kind=queue)]))
    finally:
        rabbitmq.evaluate(f"sys:resume({process})")
    assert outcomes == [Defer(errors.UNCONFIRMED, stuck), DELIVERED]
    assert one.send(batch([message(3, kind=stuck)])) == [DELIVERED]


@contextmanager
def memory_alarm(node):
    node.evaluate("vm_memory_monitor:set_vm_memory_high_watermark(0.000001)")
    try:
        yield
    finally:
        node.evaluate("vm_memory_monitor:set_vm_memory_high_watermark(0.6)")


def test_a_blocked_connection_is_kept_and_gets_no_further_copies(rabbitmq, sink, queue):
    one = sink(routing_key=queue, send_timeout=2)
    wait_until(one.ask)
    blocked = [Defer("RabbitMQ blocks publishers: low on memory")]
    with memory_alarm(rabbitmq):
        wait_until(lambda: one.send(batch([message(1)])) == blocked)
        for _ in range(5):
            assert one.send(batch([message(2)])) == blocked
        assert one.ask() is False
        assert "rabbitmq_blocked" in codes(sink(), queue)
    wait_until(one.ask)
    wait_until(lambda: one.send(batch([message(3)])) == [DELIVERED])
    assert set(numbers(rabbitmq.take(queue))) == {1, 3}


def test_the_window_counts_the_ready_messages_of_all_its_queues(rabbitmq, sink, queue):
    quorum = rabbitmq.new_queue(kind="quorum")
    sink().send(batch([message(number, kind=queue if number < 3 else quorum) for number in range(10)]))
    meter = sink(routing_key=quorum)
    assert meter.load(Wanted(depth=5)).depth == 7
    assert meter.load(Wanted(depth=5, queues=(queue, quorum))).depth == 10
    with pytest.raises(SinkUnavailable, match="no queue 'misspelt'"):
        meter.load(Wanted(depth=5, queues=("misspelt",)))
    rabbitmq.take(quorum)
    assert meter.load(Wanted(depth=5)).depth == 0


@pytest.mark.long
def test_a_relay_keeps_to_its_window_and_takes_a_new_password(
    rabbitmq, queue, running, write, relay_database_url, tmp_path
):
    secret = tmp_path / "password"
    secret.write_text("outdated-s3cret")
    url = f"amqp://relay:${{file:{secret}}}@{LOCALHOST}:{rabbitmq.port}"
    with running(type="rabbitmq", url=url, routing_key=queue, window={"depth": 30}) as relays:
        wait_until(lambda: "ACCESS_REFUSED" in relays.log(), timeout=90)
        secret.write_text(PASSWORD)
        with psycopg.connect(relay_database_url, autocommit=True) as conn:
            wait_until(lambda: conn.execute("select depth from relay.paces").fetchall() == [(0,)], timeout=60)
        write(*["k"] * 90)
        wait_until(lambda: relays.backlog() == 60, timeout=60)
        arrived = []
        wait_until(lambda: arrived.extend(numbers(rabbitmq.take(queue))) or len(arrived) == 90, interval=0.3)
        assert sorted(arrived) == list(range(1, 91))
        assert "s3cret" not in relays.log()


def test_a_task_that_asks_for_a_direct_reply_causes_no_duplicates(rabbitmq, sink, queue):
    messages = [message(number) for number in range(50)]
    messages[40] = message(40, headers={"celery": {"reply_to": "amq.rabbitmq.reply-to"}})
    outcomes = sink(envelope="celery", routing_key=queue).send(batch(messages))
    assert outcomes[40] == Reject('header "celery.reply_to": expected a queue, not amq.rabbitmq.reply-to')
    assert len(rabbitmq.take(queue)) == 49


def test_a_celery_worker_runs_and_retries_the_tasks(rabbitmq, sink, tmp_path):
    queue, notes = uuid4().hex, tmp_path / "notes"
    asked = read_headers('{"id": "mine", "timelimit": [90.5, null], "trace": {"spans": [1, true, "é"]}}')
    plan = [(b'[42, "en"]', {}), (b'{"fail_first": true}', {}), (b"7", {"celery": {"headers": asked}})]
    tasks = [message(1, kind="send", payload=text, headers={"queue": queue, **more}) for text, more in plan]
    one = sink(envelope="celery", name_prefix="app.")
    assert one.send(batch(tasks[:1])) == [Defer(errors.unroutable(""), queue)], "no worker has declared the queue"
    with celery_worker_on_rabbitmq(rabbitmq.url(), queue, notes):
        wait_until(lambda: one.load(Wanted(queues=(queue,))), timeout=90, interval=0.2)
        assert one.send(batch(tasks)) == [DELIVERED] * 3
        wait_until(lambda: notes.read_text().count("\n") == 3, timeout=60)
    ran = {note.pop("id"): note for note in map(json.loads, notes.read_text().splitlines())}
    assert ran[str(tasks[0].message_id)]["given"] == "((42, 'en'), {})"
    assert ran[str(tasks[1].message_id)]["retries"] == 1
    assert ran["mine"] == {"given": "((7,), {})", "retries": 0, "timelimit": [90.5, None], "trace": asked["trace"]}
