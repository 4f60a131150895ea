"""Empties queues with Amazon's extended client, in a process of its own: importing that client changes boto3."""

import json
import sys
from hashlib import sha256

import boto3
from sqs_extended_client.client import S3_KEY_MARKER


def take(sqs, url):
    wanted = {"QueueUrl": url, "MaxNumberOfMessages": 10, "MessageAttributeNames": ["All"]}
    while messages := sqs.receive_message(**wanted).get("Messages"):
        for one in messages:
            attributes = {name: value["StringValue"] for name, value in one["MessageAttributes"].items()}
            yield {"attributes": attributes, "sha256": sha256(one["Body"].encode()).hexdigest()}
        # The client cuts a handle at its last hyphen. Those of AWS have none, but ElasticMQ's do.
        handles = [one["ReceiptHandle"].rpartition(S3_KEY_MARKER)[2] for one in messages]
        entries = [{"Id": str(at), "ReceiptHandle": handle} for at, handle in enumerate(handles)]
        sqs.delete_message_batch(QueueUrl=url, Entries=entries)


if __name__ == "__main__":
    client = boto3.client("sqs")
    print(json.dumps([list(take(client, url)) for url in sys.argv[1:]]))
