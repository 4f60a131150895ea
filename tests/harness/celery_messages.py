"""A Celery task as a message in the outbox."""

import json

from sinks.testing.messages import message


def task(queue="celery", headers=(), properties=(), payload=b"[[], {}, null]", **fields):
    texts = {
        "headers": json.dumps({"id": "1", **dict(headers)}),
        "properties": json.dumps({"correlation_id": "1", **dict(properties)}),
    }
    return message(1, payload=payload, headers={"queue": queue, "celery": {"client": 1, **texts, **fields}})
