"""A job that returns its one typed argument, and the message for a call of it."""

import enum
from types import FunctionType

from relay.jobs import Message, job


class Status(enum.Enum):
    PAID = "paid"


def echo(annotation, namespace=None, **options):
    """Return the job. An annotation that is text may use the names in `namespace`."""

    def function(value):
        return value

    function = FunctionType(function.__code__, namespace or globals())
    function.__annotations__ = {} if annotation is None else {"value": annotation}
    return job(**options)(function)


def message_of(call):
    return Message.build(call.kind, call.args, headers=call.headers)
