"""An SQS queue with a dead-letter queue, and what its consumer does."""

import json

from tests.servers.base import wait_until

VISIBILITY_TIMEOUT_S = 3600


class RedrivenQueue:
    """An SQS queue, whose dead-letter queue has an old message."""

    def __init__(self, elasticmq):
        self.boto, self.dead = elasticmq.boto(), elasticmq.new_queue()
        self.boto.send_message(QueueUrl=self.dead, MessageBody="from last week")
        arn = self.boto.get_queue_attributes(QueueUrl=self.dead, AttributeNames=["QueueArn"])["Attributes"]["QueueArn"]
        self.url = elasticmq.new_queue(RedrivePolicy=json.dumps({"deadLetterTargetArn": arn, "maxReceiveCount": 1}))
        self.sink = {"type": "sqs", "url": None, "queue": self.url, "client": elasticmq.client}

    def receive(self, url=None):
        found = self.boto.receive_message(
            QueueUrl=url or self.url, MaxNumberOfMessages=10, VisibilityTimeout=VISIBILITY_TIMEOUT_S
        )
        return [one["ReceiptHandle"] for one in found.get("Messages", ())]

    def finish(self, handles):
        for handle in handles:
            self.boto.delete_message(QueueUrl=self.url, ReceiptHandle=handle)

    def fail(self, handle):
        self.boto.change_message_visibility(QueueUrl=self.url, ReceiptHandle=handle, VisibilityTimeout=0)
        asked = {"QueueUrl": self.dead, "AttributeNames": ["ApproximateNumberOfMessages"]}
        wait_until(lambda: self.receive() or {*self.boto.get_queue_attributes(**asked)["Attributes"].values()} == {"2"})
