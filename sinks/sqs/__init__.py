"""Amazon SQS, standard and FIFO queues, ten messages a call. The code shared with SNS is in `sinks.shared.aws`."""

from sinks.basics.deprecation import moved

__getattr__ = moved(__name__, {"SqsSink": "sinks.sqs.sink:SqsSink", "SqsOptions": "sinks.sqs.options:SqsOptions"})
