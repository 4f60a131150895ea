"""What a relay tells of each batch: spans, as a receiver of OTLP over HTTP gets them, and the histogram of latency."""

from __future__ import annotations

import signal
import subprocess
import sys

import pytest
from structlog.testing import capture_logs

from relay.telemetry.trace_setup import traces_from
from relay.telemetry.traces import Traces
from tests.harness.outbox import Outbox
from tests.harness.traces import Received, attributes, received, spans
from tests.servers.base import wait_until

__all__ = ["received"]  # fixtures

TRACE, PARENT = "4bf92f3577b34da6a3ce929d0e0e4736", "00f067aa0ba902b7"


def test_a_batch_is_a_span_that_links_to_the_writers(outbox: Outbox, received: Received) -> None:
    outbox.insert(2, headers=f'{{"traceparent": "00-{TRACE}-{PARENT}-01"}}', payload='"secret"')
    for hostile in ('["00"]', '"nonsense"', f'"00-{"0" * 32}-{PARENT}-01"', f'"{"f" * 100_000}"'):
        outbox.insert(headers=f'{{"traceparent": {hostile}}}')
    with outbox.relay() as relay:
        outbox.wait_until_empty()
        outbox.broker.script(batch="unavailable")
        outbox.insert(sink="down")
        wait_until(lambda: {"deliver main", "deliver down"} <= {span.name for span in spans(received)})
        relay.signal(signal.SIGTERM)
        assert relay.exit_code() == 0
    (batch,) = (span for span in spans(received) if span.name == "deliver main")
    assert attributes(batch) == {
        "relay.sink": "main",
        "messaging.batch.message_count": 6,
        "relay.messages.delivered": 6,
    }
    assert [(link.trace_id.hex(), link.span_id.hex()) for link in batch.links] == [(TRACE, PARENT)]
    assert [span.name for span in spans(received) if span.parent_span_id == batch.span_id] == [
        "claim",
        "send",
        "settle",
    ]
    assert next(span for span in spans(received) if span.name == "deliver down").status.message == "sink_unavailable"
    where, request = received[0]
    assert where == "/v1/traces shop"
    assert attributes(request.resource_spans[0].resource)["service.name"] == "shop-relay"
    assert not any(b"secret" in request.SerializeToString() for _, request in received)


def test_without_the_variables_the_library_is_not_imported() -> None:
    code = """if True:
        import sys, relay.process.service, relay.telemetry.trace_setup as t
        on = {"OTEL_EXPORTER_OTLP_ENDPOINT": "http://localhost:4318"}
        for env in ({}, {**on, "OTEL_SDK_DISABLED": "true"}, {**on, "OTEL_TRACES_EXPORTER": "none"}):
            t.traces_from(env)
        assert "opentelemetry" not in sys.modules
    """
    subprocess.run([sys.executable, "-c", code], check=True)


@pytest.mark.parametrize("env", [{"OTEL_TRACES_EXPORTER": "zipkin"}, {"OTEL_EXPORTER_OTLP_PROTOCOL": "grpc"}, {}])
def test_what_cannot_be_exported_stops_no_relay(env: dict[str, str], monkeypatch: pytest.MonkeyPatch) -> None:
    if not env:
        monkeypatch.setitem(sys.modules, "relay.telemetry.spans", None)
    with capture_logs() as said:
        assert type(traces_from({"OTEL_TRACES_EXPORTER": "otlp", **env})) is Traces
    assert [event["code"] for event in said] == ["traces_unavailable"]


def test_latency_begins_at_the_insert_or_when_a_scheduled_message_is_due(outbox: Outbox) -> None:
    sinks = {"main": {}, "ordered": {"order": "key", "shards": 2}}
    outbox.configure(sinks)
    for sink in sinks:
        outbox.insert(3, sink=sink)
        outbox.insert(2, sink=sink, run_at="2999-01-01")
    outbox.sql("update relay.outbox set created_at = now() - interval '20 minutes'")
    outbox.sql("update relay.outbox set run_at = now() where run_at is not null")
    with outbox.relay() as relay:
        wait_until(lambda: relay.metric("relay_delivery_latency_seconds_count") == 10)
        for sink in sinks:
            buckets = [
                relay.metric("relay_delivery_latency_seconds_bucket", sink=sink, le=le) for le in ("900.0", "3600.0")
            ]
            assert buckets == [2, 5]
            assert 3 * 1200 < relay.metric("relay_delivery_latency_seconds_sum", sink=sink) < 4 * 1200
            assert (
                relay.metric("relay_claim_seconds_count", sink=sink)
                == relay.metric("relay_settle_seconds_count", sink=sink)
                > 0
            )
        told = "select sum(delivered), sum(latencies[18]) from relay.figures_tallies"
        wait_until(lambda: outbox.sql(told) == [(10, 6)], what="the relay telling the others")
