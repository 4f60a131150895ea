"""What the doctor finds in a real Kafka with ACLs. What needs several brokers is in `kafka/test_three_brokers.py`."""

from __future__ import annotations

import shlex
from typing import Any

from confluent_kafka.admin import AclOperation, ResourcePatternType, ResourceType

from sinks.kafka.claim_log import CONFIG
from tests.harness.facts import Facts
from tests.integration.doctor.system import System
from tests.servers.base import LOCALHOST, free_port, wait_until
from tests.servers.kafka import KafkaCluster, mock_cluster, new_name


def about_kafka(system: System) -> dict[str, list[dict[str, Any]]]:
    found: dict[str, list[dict[str, Any]]] = {}
    for one in system.doctor().everything:
        if one["sink"]:
            found.setdefault(one["code"], []).append(one)
    return found


def test_topics_of_routes_and_of_waiting_messages(system: System, kafka: KafkaCluster) -> None:
    there, of_route, of_message = kafka.new_topic(), new_name(), new_name()
    system.configure(type="kafka", client=kafka.client)
    system.doctor().one("not_checked", "topics: their names depend on the messages")
    system.insert(kind=there)
    found = about_kafka(system)
    assert [*found] == ["kafka_one_copy"]
    assert "replication factor 1" in found["kafka_one_copy"][0]["what"]

    system.insert(kind=of_message)
    system.insert(kind="no topic; has $(this) name")
    system.configure(type="kafka", client=kafka.client, kind=of_route)
    report = system.doctor()
    assert report.problems == {"kafka_topic_missing"}
    assert shlex.split(report.one("kafka_topic_missing", of_message)["command"])[-3:] == [
        "--create",
        "--topic",
        of_message,
    ]
    report.one("kafka_topic_missing", of_route)
    assert not {of_route, of_message} & set(kafka.admin().list_topics(timeout=60).topics)


def test_retention_against_the_age_of_what_waits(system: System, kafka: KafkaCluster) -> None:
    topic = kafka.new_topic(retention_ms=10 * 3_600_000, min_insync_replicas=2)
    system.configure(type="kafka", client=kafka.client, topic=topic)
    system.insert(age="1 hour")
    assert [*about_kafka(system)] == ["kafka_not_in_sync"]
    system.insert(age="11 hours")
    assert system.doctor().one("kafka_retention")["what"] == Facts("records ... 10 h ... waits ... 11 h")
    system.configure(type="kafka", client=kafka.client, topic=topic, timestamp="written")
    system.doctor().one("kafka_expires_on_arrival")


def test_acls_and_the_claims_topic(system: System, kafka: KafkaCluster) -> None:
    name, topic = new_name(), kafka.new_topic()
    prefix = f"outbox-relay.{name}."
    claims = f"{prefix}claims"

    def shows(*expected: str) -> None:
        """ACLs take effect a moment after they are made."""

        def fits() -> bool:
            found = about_kafka(system)
            whats = [one["what"] for code in ("kafka_denied", "not_checked") for one in found.get(code, [])]
            return len(whats) == len(expected) and all(part in " ".join(whats) for part in expected)

        wait_until(fits, timeout=60, interval=0.5, what=f"findings {expected}")

    system.configure(name=name, type="kafka", client=kafka.client_as("relay"), topic=topic, exactly_once=True)
    shows(
        f'Write on topic "{topic}"',
        f'Write on topic "{claims}"',
        f'Read on topic "{claims}"',
        "Describe on the cluster",
    )
    report = system.doctor()
    assert "relay-secret" not in str(report)
    command = report.one("kafka_denied", topic)["command"]
    assert command.endswith(f"--add --allow-principal User:relay --operation Write --topic {topic}")

    kafka.allow(topic, AclOperation.WRITE)
    for operation in (AclOperation.WRITE, AclOperation.DESCRIBE_CONFIGS):
        kafka.allow(claims, operation)
    kafka.allow("kafka-cluster", AclOperation.DESCRIBE, kind=ResourceType.BROKER)
    try:
        shows("DescribeConfigs", "Create is denied", "no ACL allows Write on transactional ids")
        kafka.allow(topic, AclOperation.DESCRIBE_CONFIGS)
        kafka.allow(claims, AclOperation.CREATE)
        kafka.allow(
            prefix, AclOperation.WRITE, kind=ResourceType.TRANSACTIONAL_ID, pattern=ResourcePatternType.PREFIXED
        )
        shows()
        kafka.new_topic(claims, **{**CONFIG, "retention.ms": "60000"})  # type: ignore[arg-type]
        shows(f'Read on topic "{claims}"')
    finally:
        kafka.disallow("kafka-cluster", AclOperation.DESCRIBE, kind=ResourceType.BROKER)
    system.doctor().one("kafka_claims_topic", "has retention.ms = 60000")


def test_brokers_without_a_controller(system: System) -> None:
    with mock_cluster() as brokers:
        system.configure(type="kafka", topic="orders", client={"bootstrap.servers": brokers})
        assert [*about_kafka(system)] == ["not_checked"]


def test_cluster_that_is_down(system: System) -> None:
    system.configure(type="kafka", client={"bootstrap.servers": f"{LOCALHOST}:{free_port()}"})
    system.doctor("--timeout", "1s").one("broker_unreachable")
