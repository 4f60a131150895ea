"""Classifies the errors of SQS, SNS and botocore. This is the only place where error codes are read.

The code decides, not the HTTP status: the same refusal has come with 400, 403, 500 and 503. Codes are those of the
service models (botocore `sqs/2012-11-05/service-2.json` and `sns/2010-03-31/service-2.json`), of AWS's list of common
errors, and of botocore's own list of throttling errors (`botocore/retries/standard.py`).
"""

import re
import ssl
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from enum import Enum
from http.client import HTTPException
from typing import Any, Final

from botocore import exceptions as boto
from botocore.parsers import ResponseParserError

from sinks.base import Defer, Outcome, Reject, Retry
from sinks.contract.outcomes import NO_CONNECTION
from sinks.shared.tls_hints import TlsHints

_OUR_CALLS = {
    *("GetQueueUrl", "GetQueueAttributes", "SendMessageBatch"),
    *("ReceiveMessage", "DeleteMessageBatch", "ChangeMessageVisibilityBatch"),
    *("GetTopicAttributes", "ListSubscriptionsByTopic", "PublishBatch"),
}
_NO_CREDENTIALS = (
    boto.PartialCredentialsError,
    boto.CredentialRetrievalError,
    boto.MetadataRetrievalError,
    boto.TokenRetrievalError,
    boto.SSOError,
)
_NOT_SENT = (boto.EndpointConnectionError, boto.ConnectTimeoutError)
_UNANSWERED = (boto.HTTPClientError, boto.ConnectionError, boto.ResponseStreamingError, boto.IncompleteReadError)
_TLS_HINTS: Final = TlsHints("http", "https", "client.verify", "client.config.client_cert")

FOREIGN_RESPONSE: Final = "the response is not in AWS's format: check the endpoint and the proxy"

NO_TIME: Final = Retry("not sent: no time was left", counted=False)
"""The outcome of a message for which no call was started in time. It does not count as an attempt."""
NOT_IN_RESPONSE: Final = Retry("not in the answer: it may have arrived", counted=False)
"""The outcome of a message that AWS's response lists as neither accepted nor failed. It does not count as an
attempt.
"""


class AwsError(Exception):
    """The base class of a failed call to AWS. Its text is one line."""


class NotSent(AwsError):
    """A call certainly delivered no message: AWS could not be reached, the batch had ended, or a look-up got no
    response.
    """


class Unanswered(AwsError):
    """The request may have been executed: a time-out, a broken connection, an invalid answer."""


class Refused(AwsError):
    """AWS returned an error for a call or for one of its entries, or there are no usable credentials.

    `code` and `text` are AWS's error code and message, and `status` the HTTP status. `cause` classifies them.
    """

    def __init__(self, code: str, text: str, status: int = 400, *, sender_fault: bool = False) -> None:
        qualified_code = code.rpartition("#")[2].partition(":")[0]
        self.code = (
            "Kms" + qualified_code[4:] if qualified_code.startswith("KMS.") else qualified_code.rpartition(".")[2]
        )
        self.cause = cause_of(self.code, status)
        if self.code == "InvalidParameter" and _ABOUT_TOPIC.search(text):
            self.cause = Cause.TOPIC_MISSING
        self.sender_fault = sender_fault
        """The `SenderFault` flag of a failed entry. It does not prove that the message is at fault: throttling and a
        misconfigured queue set it too.
        """
        super().__init__(describe(self.code, text))


class Cause(Enum):
    """The class of an error that AWS returned. Its value starts the reason text of a deferred message."""

    AUTH = "auth"
    THROTTLED = "throttled"
    QUEUE_THROTTLED = "queue throttled"
    MISSING = "queue missing"
    TOPIC_MISSING = "topic missing"
    DENIED = "denied"
    KEY = "encryption key"
    CONTENT = "content"
    UNAVAILABLE = "service unavailable"
    OTHER = "refused"


ACCOUNT_WIDE = frozenset({Cause.AUTH, Cause.THROTTLED, Cause.UNAVAILABLE})
"""The causes that concern every destination. If a call is refused for one, the batch makes no further calls."""

_CODES = {
    Cause.AUTH: (
        "ExpiredToken ExpiredTokenException RequestExpired InvalidClientTokenId UnrecognizedClientException "
        "InvalidAccessKeyId InvalidToken SignatureDoesNotMatch InvalidSignatureException IncompleteSignature "
        "IncompleteSignatureException MissingAuthenticationToken MissingAuthenticationTokenException "
        "AuthFailure NotAuthorized OptInRequired RequestTimeTooSkewed "
        "InvalidSecurity NoCredentials"
    ),
    Cause.THROTTLED: (
        "Throttling ThrottlingException ThrottledException RequestThrottledException TooManyRequestsException "
        "RequestLimitExceeded BandwidthLimitExceeded LimitExceededException SlowDown PriorRequestNotComplete "
        "Throttled"
    ),
    Cause.QUEUE_THROTTLED: "RequestThrottled OverLimit",
    Cause.MISSING: "NonExistentQueue QueueDoesNotExist QueueDeletedRecently InvalidAddress ResourceNotFoundException",
    Cause.TOPIC_MISSING: "NotFound",
    Cause.DENIED: "AccessDenied AccessDeniedException AuthorizationError UnauthorizedOperation Forbidden",
    Cause.CONTENT: (
        "InvalidMessageContents BatchRequestTooLong RequestEntityTooLarge RequestEntityTooLargeException "
        "InvalidParameterValue InvalidParameterValueException InvalidParameterCombination InvalidAttributeValue "
        "ValidationError ValidationException SerializationException MalformedQueryString InvalidParameter "
        "ParameterValueInvalid"
    ),
    Cause.UNAVAILABLE: (
        "InternalError InternalFailure InternalServerError InternalServerException ServiceUnavailable "
        "ServiceUnavailableException RequestTimeout RequestTimeoutException RequestAbortedException"
    ),
}
_CAUSE = {code: cause for cause, codes in _CODES.items() for code in codes.split()}

_CAUSE_OF_STATUS = {
    401: Cause.AUTH,
    403: Cause.DENIED,
    408: Cause.UNAVAILABLE,
    413: Cause.CONTENT,
    429: Cause.THROTTLED,
}

_ABOUT_TOPIC = re.compile(r"Invalid parameter: (?:Topic|TargetArn)")
"""SNS has one code, `InvalidParameter`, for a bad message and for an ARN that it does not serve."""

_PERMANENT = frozenset({"InvalidMessageContents", "InvalidAttributeValue"})
_TOO_LARGE = frozenset({"BatchRequestTooLong", "RequestEntityTooLarge", "RequestEntityTooLargeException"})


def describe(*parts: str) -> str:
    """Join the parts with colons into one line of at most 300 characters."""
    return " ".join(": ".join(part for part in parts if part).split())[:300]


@contextmanager
def aws_errors() -> Iterator[None]:
    """Convert botocore's errors in the block to `AwsError`."""
    try:
        yield
    except boto.ClientError as error:
        if error.operation_name not in _OUR_CALLS:
            # A credential provider, such as STS, refused.
            raise Refused("NoCredentials", str(error)) from error
        raise refused_by(error.response) from error
    except boto.NoCredentialsError as error:
        remedy = "give this process a role (on ECS, a task role), a profile or access keys"
        raise Refused("NoCredentials", f"{error}; {remedy}") from error
    except _NO_CREDENTIALS as error:
        raise Refused("NoCredentials", str(error)) from error
    except (boto.SSLError, boto.ProxyConnectionError) as error:
        reason = _TLS_HINTS.explain(describe(str(error)))
        if _is_broken_connection(error):
            raise Unanswered(reason) from error
        raise NotSent(f"{NO_CONNECTION}: {reason}") from error
    except _NOT_SENT as error:
        raise NotSent(describe(NO_CONNECTION, str(error))) from error
    except ResponseParserError as error:
        # Omit the error's text. It quotes the response, and an error page may in turn quote the payload.
        raise Unanswered(FOREIGN_RESPONSE) from error
    except _UNANSWERED as error:
        raise Unanswered(describe(str(error))) from error
    except boto.BotoCoreError as error:
        raise NotSent(describe(str(error))) from error


def _is_broken_connection(error: BaseException | None) -> bool:
    """Return whether the causes of this error show a connection that broke, perhaps after the request had left.

    botocore says "SSL validation failed" and "Failed to connect to proxy" also while it reads an answer.
    """
    while error is not None:
        if isinstance(error, (ssl.SSLCertVerificationError, ConnectionRefusedError)):
            return False
        if isinstance(error, (ssl.SSLError, ConnectionError, HTTPException)):
            return True
        error = error.__cause__ or error.__context__
    return False


def refused_by(response: Mapping[str, Any]) -> Refused:
    """Return the error in a parsed botocore response."""
    error = response.get("Error", {})
    status = int(response.get("ResponseMetadata", {}).get("HTTPStatusCode", 400))
    return Refused(str(error.get("Code", "")), str(error.get("Message", "")), status)


def cause_of(code: str, status: int) -> Cause:
    """Return the cause of an error `code` (without its namespace). The HTTP `status` decides only for an unknown
    code."""
    if code in _CAUSE:
        return _CAUSE[code]
    if code.startswith(("Kms", "KMS")):
        return Cause.KEY
    return _CAUSE_OF_STATUS.get(status, Cause.UNAVAILABLE if status >= 500 else Cause.OTHER)


def deferral(error: Refused, destination: str) -> Defer:
    """Return the `Defer` for a refusal: of this destination, or of the whole sink if the cause affects the account."""
    return Defer(describe(error.cause.value, str(error)), None if error.cause in ACCOUNT_WIDE else destination)


def is_about_size(error: Refused) -> bool:
    """Return whether AWS refused a call or a message as too large."""
    return error.code in _TOO_LARGE or "Message too long" in str(error) or "must be shorter than" in str(error)


def refused_alone(error: Refused, size: int, limit: int) -> Outcome:
    """Return the outcome of a message whose content AWS refused. `error` must concern only this message.

    The outcome is `Reject` if the message is too large or certainly invalid, and otherwise `Retry`.

    `size` is the message's size and `limit` is the destination's size limit, in bytes. Both are used only in the reason
    text.
    """
    if is_about_size(error):
        return too_large(size, limit, str(error))
    return Reject(str(error)) if error.code in _PERMANENT else Retry(str(error))


def too_large(size: int, limit: int, detail: str = "") -> Reject:
    """Return the `Reject` for a message of `size` bytes over `limit`. `detail` is AWS's error text, if it was sent."""
    return Reject(describe(f"too large: {size} bytes, limit {limit}", detail), too_large=True)


def read_answer(response: Mapping[str, Any]) -> tuple[dict[str, str], dict[str, Refused]]:
    """Parse the response of a send into two dicts by entry `Id`: AWS's message id for each accepted entry, and
    the error of each failed one.
    """
    aws_ids = {str(entry.get("Id")): str(entry.get("MessageId")) for entry in response.get("Successful") or ()}
    return aws_ids, {str(entry.get("Id")): _entry_error(entry) for entry in response.get("Failed") or ()}


def _entry_error(entry: Mapping[str, Any]) -> Refused:
    return Refused(str(entry.get("Code")), str(entry.get("Message", "")), sender_fault=bool(entry.get("SenderFault")))


def is_internal_failure(error: Refused) -> bool:
    """Return whether an entry failed because of a fault in AWS.

    That is the case if the service is unavailable. A content error or an unknown error also counts, unless AWS blames
    the sender by setting `SenderFault`.
    """
    is_server_fault = error.cause in (Cause.CONTENT, Cause.OTHER) and not error.sender_fault
    return error.cause is Cause.UNAVAILABLE or is_server_fault


def outcome_of_entry(error: Refused, destination: str, size: int, limit: int) -> Outcome:
    """Return the outcome of an entry that failed in an otherwise successful call.

    The outcome is `Reject` or `Retry` if the message is at fault, and otherwise a `Defer` of `destination`.

    `size` is the message's size and `limit` is the destination's size limit, in bytes. Both are used only in the reason
    text.
    """
    if error.cause not in (Cause.CONTENT, Cause.OTHER):
        # The call went through, so the cause is not the account.
        return Defer(describe(error.cause.value, str(error)), destination)
    if not error.sender_fault:
        return Defer(describe(Cause.UNAVAILABLE.value, str(error)), destination)
    return refused_alone(error, size, limit)
