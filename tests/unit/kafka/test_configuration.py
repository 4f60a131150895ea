"""The keys `schema_registry` and `aws_iam_region`: their errors, their secrets, and their extras."""

from __future__ import annotations

import json
import sys
from importlib import import_module

import pytest
from confluent_kafka.schema_registry import RegisteredSchema, SchemaRegistryClient

from relay.basics.installation import install_command
from relay.config.effective import load_effective
from relay.config.load import load
from relay.errors import ConfigError
from sinks.base import Defer
from sinks.testing import batch, message
from tests.harness.facts import Facts
from tests.harness.kafka_sinks import CLIENT, REGISTRY, make

IAM = {"aws_iam_region": "eu-central-1"}


def environment(database=None, **keys):
    return {
        "RELAY_DATABASE": json.dumps({"url": "host=127.0.0.1 port=1", **(database or {})}),
        "RELAY_SINKS": json.dumps({"orders": {"type": "kafka", "client": CLIENT, **keys}}),
    }


def problems(**keys):
    with pytest.raises(ConfigError) as raised:
        load(None, environment(**keys))
    return str(raised.value)


@pytest.mark.parametrize(
    ("keys", "text"),
    [
        ({"schema_registry": {"url": "registry:8081"}}, "schema_registry.url: expected an HTTP or HTTPS URL"),
        ({"schema_registry": {**REGISTRY, "subject": "{nope}"}}, "schema_registry.subject: expected a template"),
        (
            {"schema_registry": {**REGISTRY, "record_name": "{nope}"}},
            "schema_registry.record_name: expected a template",
        ),
        ({"schema_registry": {**REGISTRY, "record_name": {"a": 1}}}, "schema_registry.record_name"),
        ({"schema_registry": {**REGISTRY, "subjekt": "a"}}, "schema_registry.subjekt"),
        ({"schema_registry": {**REGISTRY, "client": {"no.such": "hush"}}}, "Unrecognized properties: no.such"),
        ({"schema_registry": {**REGISTRY, "client": {"basic.auth.user.info": "hush"}}}, "{username}:{password}"),
        ({"schema_registry": REGISTRY, "envelope": "cloudevents-structured"}, 'use envelope = "cloudevents"'),
        ({"schema_registry": REGISTRY, "envelope": "debezium", "value_converter": "json"}, "both encode the value"),
        ({"aws_iam_region": "Frankfurt"}, "sinks.orders.aws_iam_region: expected an AWS region"),
        ({"database": {"aws_iam_region": "Frankfurt"}}, "database.aws_iam_region: expected an AWS region"),
        ({**IAM, "client": {**CLIENT, "sasl.password": "hush"}}, "aws_iam_region provides the login"),
        ({**IAM, "client": {**CLIENT, "sasl.mechanisms": "AWS_MSK_IAM"}}, '"OAUTHBEARER" or nothing'),
        ({**IAM, "client": {**CLIENT, "security.protocol": "SSL"}}, '"SASL_SSL" or nothing'),
    ],
)
def test_mistake_is_named(keys, text):
    found = problems(**keys)
    assert text in found
    assert "hush" not in found


@pytest.mark.parametrize(
    ("keys", "library", "extra"),
    [
        ({"schema_registry": REGISTRY}, "fastavro", "schema-registry"),
        ({"schema_registry": REGISTRY}, "grpc_tools", "schema-registry"),
        ({"schema_registry": REGISTRY}, "regress", "schema-registry"),
        (IAM, "aws_msk_iam_sasl_signer.MSKAuthTokenProvider", "aws-iam"),
        ({"database": IAM}, "botocore", "aws-iam"),
    ],
)
def test_missing_extra_is_named_with_its_install_command(monkeypatch, keys, library, extra):
    load(None, environment(**keys))
    import_module("sinks.kafka.schema_registry.patterns")
    for name in ("_keywords", "_legacy_keywords", "_utils"):  # A second import of `patterns` replaces their `re`.
        module = import_module(f"jsonschema.{name}")
        monkeypatch.setattr(module, "re", module.re)
    for name in ("encoder", "avro", "protobuf", "protobuf_schema", "json_schema", "patterns"):
        monkeypatch.delitem(sys.modules, f"sinks.kafka.schema_registry.{name}", raising=False)
        monkeypatch.delattr(f"sinks.kafka.schema_registry.{name}", raising=False)
    monkeypatch.delitem(sys.modules, "sinks.kafka.msk_iam", raising=False)
    monkeypatch.setitem(sys.modules, library, None)
    assert install_command(extra) in problems(**keys)


def test_registry_credentials_are_masked():
    registry = {**REGISTRY, "key_subject": "{topic}-key", "client": {"basic.auth.user.info": "me:hush"}}
    shown = str(load_effective(None, environment(schema_registry=registry)))
    assert "hush" not in shown
    assert "{topic}-key" in shown


def test_iam_uses_tls_by_default():
    options = make(CLIENT, **IAM).options
    assert (options["security.protocol"], options["sasl.mechanism"]) == ("SASL_SSL", "OAUTHBEARER")


def test_schema_with_data_contract_rules_is_not_used(monkeypatch):
    """Only Confluent's registry has rules. A field that one of them encrypts must not be sent in the clear."""
    rule = {"name": "pii", "kind": "TRANSFORM", "mode": "WRITEREAD", "type": "ENCRYPT"}
    found = RegisteredSchema.from_dict(
        {"id": 1, "version": 1, "schema": '"string"', "ruleSet": {"domainRules": [rule]}}
    )
    monkeypatch.setattr(SchemaRegistryClient, "get_version", lambda *_: found)
    sink = make(CLIENT, "orders", schema_registry=REGISTRY)
    reason = Facts("subject orders-value ... data contract rules")
    assert sink._new_batch_state(batch([message(1, payload=b'"a"')])).outcomes[0] == Defer(reason, "orders")
    sink.close()
