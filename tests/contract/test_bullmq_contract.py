"""The contract suite over the BullMQ sink."""

from contextlib import contextmanager

import pytest

from sinks.base import SinkConfig
from sinks.redis.bullmq.options import BullMqOptions
from sinks.redis.bullmq.sink import BullMqSink
from sinks.testing import Received, SinkContract
from tests.harness.redis_clusters import run_cluster
from tests.harness.redis_sinks import bullmq_jobs
from tests.servers.proxy import FaultProxy


class TestBullMq(SinkContract):
    takes_body = False

    @pytest.fixture(autouse=True)
    def _proxy(self, redis_url, redis_client):
        self.client = redis_client
        with FaultProxy.before(redis_url) as self.proxy:
            self.url = self.proxy.url(redis_url)
            yield

    def make(self, *, ordered=False):
        return BullMqSink(SinkConfig("jobs", BullMqOptions(url=self.url), ordered=ordered))

    def received(self):
        return [Received(job_id, job[b"name"].decode(), job[b"data"]) for job_id, job in bullmq_jobs(self.client)]

    def unsendable(self, message):
        return message._replace(headers={"queue": "a:b"})

    @contextmanager
    def outage(self):
        self.proxy.refuse()
        self.proxy.cut()
        yield
        self.proxy.resume()


@pytest.fixture(scope="module")
def cluster():
    with run_cluster() as cluster:
        yield cluster


@pytest.mark.long
class TestBullMqCluster(TestBullMq):
    @pytest.fixture(autouse=True)
    def _proxy(self, cluster):
        cluster.clear()
        self.cluster = cluster

    def make(self, *, ordered=False):
        options = BullMqOptions(url=self.cluster.url, queue=f"{{{{{self.cluster.stream(0)}}}}}{{header.queue:}}")
        return BullMqSink(SinkConfig("jobs", options, ordered=ordered))

    def received(self):
        jobs = bullmq_jobs(self.cluster.clients[0], f"{{{self.cluster.stream(0)}}}")
        return [Received(job_id, job[b"name"].decode(), job[b"data"]) for job_id, job in jobs]

    @contextmanager
    def outage(self):
        for proxy in self.cluster.proxies:
            proxy.refuse()
            proxy.cut()
        yield
        for proxy in self.cluster.proxies:
            proxy.resume()
