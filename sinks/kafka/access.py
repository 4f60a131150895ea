"""Read-only checks of a sink's permissions in a cluster, for `relay doctor`."""

from collections.abc import Mapping
from typing import Any

from confluent_kafka import KafkaException
from confluent_kafka.admin import (
    AclBindingFilter,
    AclOperation,
    AclPermissionType,
    ConfigResource,
    NewTopic,
    ResourcePatternType,
    ResourceType,
)

from sinks.kafka.client import Deadline
from sinks.kafka.errors import as_outage, error_of
from sinks.kafka.topics import Admin, await_result, is_denied


class AccessChecker(Admin):
    """An admin client that checks permissions. Its requests raise `SinkUnavailable` if Kafka does not respond."""

    @property
    def principal(self) -> str | None:
        """The sink's name in ACLs, `User:` and its `sasl.username`; None without that option, as with certificates."""
        user = self._options.get("sasl.username")
        return f"User:{user}" if user else None

    def takes_admin_requests(self, deadline: Deadline) -> bool:
        """Return True if the cluster reports a controller, which admin requests need. Some Kafka-compatible brokers
        have none.
        """
        with as_outage():
            cluster = self._admin().list_topics(timeout=max(0.1, deadline.left))
        return cluster.controller_id in cluster.brokers

    def creates_topics(self, deadline: Deadline) -> bool:
        """Return True if the broker has `auto.create.topics.enable`; False also if that setting cannot be read."""
        _, settings = self.brokers(deadline)
        return settings.get("auto.create.topics.enable") == "true"

    def brokers(self, deadline: Deadline) -> tuple[int, dict[str, str]]:
        """Return the number of running brokers, and the settings of one of them; empty if they cannot be read."""
        with as_outage():
            nodes = await_result(self._admin().describe_cluster(), deadline).nodes
        broker = ConfigResource(ResourceType.BROKER, str(nodes[0].id))
        try:
            settings = await_result(self._admin().describe_configs([broker])[broker], deadline)
        except KafkaException:
            return len(nodes), {}
        return len(nodes), {name: entry.value for name, entry in settings.items() if entry.value is not None}

    def may_create(self, name: str, partitions: int, options: Mapping[str, str], deadline: Deadline) -> bool:
        """Return True if the sink may create this topic with the settings `options`, or it exists; False if that is
        denied. Nothing is created. Raises `SinkUnavailable` for any other refusal.
        """
        topic = NewTopic(name, num_partitions=partitions, replication_factor=-1, config=dict(options))
        with as_outage(f"topic {name} is missing and cannot be created: "):
            try:
                await_result(self._admin().create_topics([topic], validate_only=True)[name], deadline)
            except KafkaException as error:
                if is_denied(error_of(error)):
                    return False
                if error_of(error).name() != "TOPIC_ALREADY_EXISTS":
                    raise
        return True

    def may_transact(self, prefix: str, deadline: Deadline) -> bool | None:
        """Return whether the sink may write with transactional ids that start with `prefix`; None if the ACLs cannot be
        read, or the sink's principal is unknown.

        The check reads the ACLs, because starting a real transaction would register an id in the cluster.
        """
        with as_outage():
            cluster = await_result(self._admin().describe_cluster(include_authorized_operations=True), deadline)
            operations = cluster.authorized_operations or ()
            if AclOperation.CLUSTER_ACTION in operations:  # The user is a superuser, or the cluster has no ACLs.
                return True
            if AclOperation.DESCRIBE not in operations or self.principal is None:
                return None
            resource_filter = ResourceType.TRANSACTIONAL_ID, f"{prefix}0", ResourcePatternType.MATCH
            any_acl_filter: tuple[Any, ...] = None, None, AclOperation.ANY, AclPermissionType.ANY
            acls = await_result(
                self._admin().describe_acls(AclBindingFilter(*resource_filter, *any_acl_filter)), deadline
            )
        sink_acls = [acl for acl in acls if acl.principal in (self.principal, "User:*")]
        permissions = {
            acl.permission_type for acl in sink_acls if acl.operation in (AclOperation.WRITE, AclOperation.ALL)
        }
        return permissions == {AclPermissionType.ALLOW}
