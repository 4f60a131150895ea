"""The keys that only a sink for Celery has, and those that it cannot have."""

import pytest
from pydantic import ValidationError

from sinks.rabbitmq.options import RabbitMqOptions
from sinks.redis.celery import CeleryOptions
from sinks.sqs.options import SqsOptions


@pytest.mark.parametrize(
    ("model", "right", "wrong"),
    [
        (CeleryOptions, {"url": "redis://redis"}, {"content_types": ["pickle"]}),
        (RabbitMqOptions, {"url": "amqp://rabbitmq"}, {"content_types": ["application/x-yaml"]}),
        (SqsOptions, {"queue": "orders"}, {"content_types": ["application/x-yaml"]}),
        (SqsOptions, {"queue": "orders"}, {"prefix": "shop-"}),
        (SqsOptions, {"envelope": "celery"}, {"schedule": "sqs"}),
        (SqsOptions, {"envelope": "celery"}, {"attributes": ["tenant"]}),
        (SqsOptions, {"envelope": "celery"}, {"source": "/shop"}),
    ],
)
def test_key_without_an_effect_is_refused(model, right, wrong):
    model.model_validate(right)
    with pytest.raises(ValidationError) as raised:
        model.model_validate(right | wrong)
    assert [error["loc"] for error in raised.value.errors()] == [tuple(wrong)]
