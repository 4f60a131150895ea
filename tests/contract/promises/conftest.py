import json

import pytest

from tests.contract.promises.suite import (
    NEWER_KAFKA,
    REDRIVEN_SQS,
    broker_of,
)
from tests.harness.consuming import Shop, new_broker


@pytest.fixture
def shop(request, outbox, way):
    def make(*, ordered=False, partitions=1, **keys):
        broker = new_broker(request, broker_of(way), ordered=ordered, partitions=partitions)
        if way == NEWER_KAFKA:
            broker.sink["client"] |= {"group.protocol": "consumer"}
        if way == REDRIVEN_SQS:
            server = request.getfixturevalue("elasticmq")
            found = server.boto().get_queue_attributes(QueueUrl=server.new_queue(), AttributeNames=["QueueArn"])
            policy = {"deadLetterTargetArn": found["Attributes"]["QueueArn"], "maxReceiveCount": 3}
            broker.sink["queue"] = server.new_queue(RedrivePolicy=json.dumps(policy))
        return Shop(outbox, broker, ordered=ordered, short_lease=True, **keys)

    return make
