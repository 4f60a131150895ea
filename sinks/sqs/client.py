"""A client made from a sink's configuration by botocore, which boto3 is a shell of.

Credentials, regions and endpoints are botocore's. Its retries are off: the relay alone sends again.
"""

from __future__ import annotations

import json
import logging
import time
from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from functools import cache
from typing import Any, Final, NamedTuple

from botocore import exceptions as boto
from botocore.parsers import JSONParser, ResponseParserError
from botocore.session import Session

from sinks.base import SinkConfig, SinkUnavailable
from sinks.sqs.crt import Answer, CrtSender
from sinks.sqs.errors import Cause, NotSent, Refused, SqsError, Unanswered, describe, refused_by, sqs_errors
from sinks.sqs.failures import Pace
from sinks.sqs.options import LARGEST, SqsOptions, boto_config, client_options, names_of

FRESH_S: Final = 300.0
"""How long a queue's URL and size limit are believed."""

if logging.getLogger("botocore").level == logging.NOTSET:
    # At DEBUG it would write whole requests: payloads never go into logs.
    logging.getLogger("botocore").setLevel(logging.INFO)


class Queue(NamedTuple):
    url: str
    limit: int
    """Bytes that a message, and all messages of a call together, may have."""
    until: float
    """When it must be looked up again, by the monotonic clock."""


class SqsClient:
    """Looks queues up and sends, with threads of its own. Raises `SinkUnavailable` if botocore finds no region, or no
    such profile."""

    def __init__(self, config: SinkConfig[SqsOptions]) -> None:
        options = config.options
        client = client_options(config)
        keys = [client.pop(f"aws_{name}", None) for name in ("access_key_id", "secret_access_key", "session_token")]
        try:
            self.session = Session(profile=client.pop("profile_name", None))
            self.session.register_component("data_loader", _models())
            if any(keys):
                self.session.set_credentials(*keys)
            client["config"] = boto_config(config, client.get("config"))
            self.boto = self.session.create_client("sqs", **client)
        except (boto.BotoCoreError, ValueError) as error:
            raise SinkUnavailable(describe(str(error)), unknown=False) from error
        self._verify: bool | str = client.get("verify", self.session.get_config_variable("ca_bundle") or True)
        """Whose certificates are trusted, as the option of this name of a boto3 client says it."""
        self._crt: CrtSender | None = None
        """Sends in place of botocore, where it can."""
        self._framed = True
        """False once the service was seen to answer without saying where the answer ends: `awscrt` reads no body that
        ends with its connection, as servers of HTTP/1.0 send it."""
        self._size_limit = options.size_limit
        self._queues: dict[str, Queue] = {}
        self.paces: defaultdict[str, Pace] = defaultdict(lambda: Pace(options.in_flight))
        self._executor = ThreadPoolExecutor(options.in_flight, f"sqs-{config.name}")

    def queue(self, name: str) -> Future[Queue]:
        """The queue with this name or URL; asks SQS unless what is known is fresh. The future may raise `SqsError`."""
        known = self._queues.get(name)
        if known is None or known.until < time.monotonic():
            return self._executor.submit(self._look_up, name)
        future: Future[Queue] = Future()
        future.set_result(known)
        return future

    def depth(self, name: str) -> int:
        """About how many messages of this queue wait for a consumer. Raises `SqsError`."""
        url, count = self.queue(name).result().url, "ApproximateNumberOfMessages"
        return int(self._ask(self.boto.get_queue_attributes, QueueUrl=url, AttributeNames=[count])["Attributes"][count])

    def url_of(self, name: str) -> str:
        """The URL of the queue with this name, ARN or URL. Raises `SqsError`."""
        return name if "://" in name else str(self._ask(self.boto.get_queue_url, **names_of(name))["QueueUrl"])

    def attributes(self, url: str) -> dict[str, str]:
        """All attributes of a queue. Raises `SqsError`."""
        return dict(self._ask(self.boto.get_queue_attributes, QueueUrl=url, AttributeNames=["All"])["Attributes"])

    def credentials(self) -> Future[None]:
        """Done once there are credentials that do not expire now: renewing them can take long."""
        return self._executor.submit(self._renew)

    def forget(self, name: str) -> None:
        """What was known of this queue was wrong."""
        self._queues.pop(name, None)

    def start(self, url: str, entries: Sequence[Mapping[str, Any]]) -> Future[Mapping[str, Any]]:
        """Call `SendMessageBatch`; the answer has `Successful` and `Failed`. The future may raise `SqsError`."""
        if self._crt is None or not self._framed:
            return self._executor.submit(self._send, url, entries)
        try:
            return self._crt.start(json.dumps({"QueueUrl": url, "Entries": entries}).encode())
        except SqsError as error:
            failed: Future[Mapping[str, Any]] = Future()
            failed.set_exception(error)
            return failed

    def close(self) -> None:
        """Release connections. What waits for a thread is not called any more."""
        self._executor.shutdown(wait=False, cancel_futures=True)
        if self._crt is not None:
            self._crt.close()
        self.boto.close()

    def _renew(self) -> None:
        with sqs_errors():
            if found := self.session.get_credentials():
                found.get_frozen_credentials()
            if self._crt is None and CrtSender.fits(self.boto):
                self._crt = CrtSender(self.boto, self.session, self._verify, self._read, self._executor)

    def _send(self, url: str, entries: Sequence[Mapping[str, Any]]) -> Mapping[str, Any]:
        with sqs_errors():
            answer: Mapping[str, Any] = self.boto.send_message_batch(QueueUrl=url, Entries=entries)
        return answer

    def _read(self, answer: Answer) -> Mapping[str, Any]:
        """What an answer says. Raises `SqsError` if it is an error, or no answer of SQS's."""
        self._framed = _is_framed(answer.headers)
        body = bytes(answer.body)
        try:
            if answer.status == 200:
                found: Mapping[str, Any] = json.loads(body)
                return found
            shape = self.boto.meta.service_model.operation_model("SendMessageBatch").output_shape
            parsed = JSONParser().parse({"headers": answer.headers, "status_code": answer.status, "body": body}, shape)
        except (ValueError, ResponseParserError) as error:
            raise Unanswered(f"HTTP status {answer.status}, and an answer that is not JSON") from error
        raise refused_by(parsed)

    def _look_up(self, name: str) -> Queue:
        url = self.url_of(name)
        queue = Queue(url, self._size_limit or self._limit_of(url), time.monotonic() + FRESH_S)
        self._queues[name] = queue
        return queue

    def _limit_of(self, url: str) -> int:
        try:
            answer = self._ask(self.boto.get_queue_attributes, QueueUrl=url, AttributeNames=["MaximumMessageSize"])
        except Refused as error:
            # Who may only send may not read, and a service that plays SQS may not know the attribute.
            if error.cause in (Cause.DENIED, Cause.CONTENT, Cause.OTHER):
                return LARGEST
            raise
        return int(answer.get("Attributes", {}).get("MaximumMessageSize", LARGEST))

    def _ask(self, operation: Callable[..., Mapping[str, Any]], **parameters: Any) -> Mapping[str, Any]:
        try:
            with sqs_errors():
                answer = operation(**parameters)
        except Unanswered as error:
            raise NotSent(str(error)) from error
        self._framed = _is_framed(answer.get("ResponseMetadata", {}).get("HTTPHeaders", {}))
        return answer


def _is_framed(headers: Mapping[str, str]) -> bool:
    return "content-length" in headers or "transfer-encoding" in headers


@cache
def _models() -> Any:
    """The service models: reading them takes most of the time that a new client takes."""
    return Session().get_component("data_loader")
