"""The contract suite over the SNS sink, against moto."""

import base64
from contextlib import contextmanager

import pytest

from sinks.base import SinkConfig
from sinks.sns.options import SnsOptions
from sinks.sns.sink import SnsSink
from sinks.testing import Received, SinkContract
from tests.servers.base import LOCALHOST
from tests.servers.proxy import FaultProxy


@pytest.mark.long  # The sender is the one that SQS's suite tests.
class TestSns(SinkContract):
    one_step = 10

    @pytest.fixture(autouse=True)
    def _topic(self, moto):
        self.moto = moto
        self.topic = moto.new_topic(fifo=True)
        with FaultProxy(LOCALHOST, moto.port) as self.proxy:
            yield

    def make(self, *, ordered=False):
        client = self.moto.client(self.proxy.port)
        return SnsSink(SinkConfig("events", SnsOptions(topic=self.topic, allow_loss=True), 60.0, ordered, client))

    def received(self):
        found = []
        for one in self.moto.accepted(self.topic):
            texts = {name: value["Value"] for name, value in one["message_attributes"].items()}
            data = base64.b64decode(one["message"]) if "content-encoding" in texts else one["message"].encode()
            found.append(Received(one["deduplication_id"], texts["kind"], data))
        return found

    def unsendable(self, message):
        return message._replace(kind="\x01")

    @contextmanager
    def outage(self):
        self.proxy.refuse()
        self.proxy.cut()
        yield
        self.proxy.resume()
