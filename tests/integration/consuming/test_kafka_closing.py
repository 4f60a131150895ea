"""A member that leaves its group before it has seen a rebalance, as after a lost lease, does not freeze its process."""

import subprocess
import sys

import pytest

from tests.harness.consuming import new_broker

# The freeze is a race inside librdkafka, which about one close in fifty loses.
PROGRAM = """
import sys, time
from confluent_kafka import ConsumerGroupState
from confluent_kafka.admin import AdminClient
from sinks.kafka.membership import Membership

address, topic = sys.argv[1:]
login = {"bootstrap.servers": address}
admin = AdminClient(login)
for turn in range(5):
    members = {}
    for group in (f"{topic}-{turn}-{number}" for number in range(40)):
        options = login | {"group.id": group, "partition.assignment.strategy": "cooperative-sticky"}
        members[group] = Membership(options, login, 30, print, print)
        members[group].consumer.subscribe([topic], on_assign=lambda *_: print("assigned"))
    listing = lambda: admin.list_consumer_groups(states={ConsumerGroupState.STABLE}).result().valid
    while members.keys() - {group.group_id for group in listing()}:
        time.sleep(0.1)
    for member in members.values():
        member.leave(60)
"""


@pytest.mark.long
def test_closing_with_an_assignment_that_no_poll_has_seen(request, kafka):
    topic = new_broker(request, "kafka", partitions=1).sink["topic"]
    command = [sys.executable, "-c", PROGRAM, kafka.client["bootstrap.servers"], topic]
    done = subprocess.run(command, capture_output=True, text=True, timeout=180, check=False)
    assert done.returncode == 0, done.stderr
    assert done.stdout.count("assigned") > 100
