"""The former location of `sinks.shared.aws.errors`."""

from sinks.basics.deprecation import moved

_MOVED = (
    "NO_TIME NOT_IN_RESPONSE NotSent Unanswered Refused Cause ACCOUNT_WIDE describe refused_by cause_of "
    "deferral refused_alone too_large read_answer is_internal_failure outcome_of_entry "
)
__getattr__ = moved(
    __name__,
    {name: f"sinks.shared.aws.errors:{name}" for name in _MOVED.split()}
    | {"SqsError": "sinks.shared.aws.errors:AwsError"}
    | {"sqs_errors": "sinks.shared.aws.errors:aws_errors"},
)
