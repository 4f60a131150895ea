"""What the relay learns about a Kafka group without its description, which can abort the process."""

import pytest
from confluent_kafka.admin import AdminClient

from sinks.contract.sources import CannotRewind
from sinks.kafka.groups import GroupReader
from tests.harness.consuming import new_broker
from tests.integration.consuming.members import Group, keep_up, numbered, produce, take


@pytest.mark.one_case
@pytest.mark.parametrize("protocol", ["classic", "consumer"])
def test_a_group_with_a_member_is_not_rewound_and_is_no_share_group(request, kafka, protocol):
    sink = new_broker(request, "kafka", partitions=1).sink
    produce(kafka, sink["topic"], *numbered(3))
    group = Group(request, sink)
    member, command = (group.member(client=kafka.client | {"group.protocol": protocol}) for _ in range(2))
    member.acknowledge(take(member, 3))
    keep_up(member, until=lambda: command.lag() == 0)
    with pytest.raises(CannotRewind):
        command.rewind(0)
    assert command.lag() == 0
    reader = GroupReader(AdminClient(kafka.client), None, 60)
    assert group.name in reader.names()
    for name in (group.name, "nobody's"):
        reader.refuse_share_group(name)
