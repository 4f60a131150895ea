"""The contract suite over the HTTP sink. Standard Webhooks' own library checks every request."""

from contextlib import contextmanager
from urllib.parse import unquote

import pytest
from standardwebhooks import Webhook

from sinks.base import SinkConfig
from sinks.http.options import HttpOptions
from sinks.http.sink import HttpSink
from sinks.testing import Received, SinkContract
from tests.servers.base import LOCALHOST
from tests.servers.fast_receiver import SECRET
from tests.servers.proxy import FaultProxy


class TestHttp(SinkContract):
    one_step = 1
    works_long = True

    @pytest.fixture(autouse=True)
    def _receiver(self, receiver):
        self.receiver = receiver
        receiver.answer = lambda request: 204 if request.headers["Outbox-Kind"] != "refused" else 401
        with FaultProxy(LOCALHOST, receiver.port) as self.proxy:
            yield

    def make(self, *, ordered=False):
        options = HttpOptions(url=f"http://{LOCALHOST}:{self.proxy.port}/{{kind}}", signing_secrets=SECRET)
        return HttpSink(SinkConfig("hooks", options, ordered=ordered))

    def received(self):
        requests = list(self.receiver.accepted)
        for _, headers, body in requests:
            Webhook(SECRET).verify(body, dict(headers), json_parse=False)
        return [Received(one.headers["Idempotency-Key"], unquote(one.target[1:]), one.body) for one in requests]

    def unsendable(self, message):
        return message._replace(kind="..")

    def refused(self, message):
        return message._replace(kind="refused")

    @contextmanager
    def outage(self):
        self.proxy.refuse()
        self.proxy.cut()
        yield
        self.proxy.resume()
