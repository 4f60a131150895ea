"""Real workers run the same tasks with plain Celery and through the outbox, on each version, broker and serializer.

The versions are those in the table of docs/start/existing-application.md.
"""

import psycopg
import pytest

from tests.harness.downloads import CELERY_5_6
from tests.servers.base import wait_until
from tests.servers.pythons import python_with
from tests.servers.redis import CLIENT, run_redis_sentinel

pytestmark = pytest.mark.timeout(400)

PSYCOPG = "psycopg[binary]"
VERSIONS = {
    "5.3": (None, "celery[redis,sqs]==5.3.*", "kombu==5.3.*", "django==4.2.*", "sqlalchemy==1.4.*", "psycopg2-binary"),
    "5.4": (None, "celery[redis]==5.4.*", "kombu==5.4.*", "django==5.0.*", "sqlalchemy==2.0.*", PSYCOPG),
    "5.5": (None, "celery[redis,sqs]==5.5.3", "django==5.1.*", "sqlalchemy==1.4.*", "psycopg2-binary"),
    "5.6": (None, *CELERY_5_6),
    "newest": (None, "celery[redis,sqs]>=5.7", "django>=6", "sqlalchemy>=2.1", PSYCOPG),
}
"""By the version of Celery: that of Python, and the application's packages."""
CALLS = """
import contextlib, celery
with contextlib.suppress(KeyError), atomic():
    note.delay("rolled back")
    raise KeyError
with atomic():
    note.delay("committed")
    getattr(note, "delay_on_commit", note.delay)(f"delay_on_commit: {hasattr(note, 'delay_on_commit')}")
    (retries.s("retried and chained") | note.s()).delay()
    celery.chord([note.s(1), note.s(2)], note.s()).delay()
note.apply_async([%s], countdown=0.5, compression="gzip")
"""
BROADCASTS = """
with app.producer_or_acquire() as producer:
    # Without this, plain Celery takes the exchange for a direct one, and its task reaches no worker.
    producer.maybe_declare(app.amqp.queues["everyone"].exchange)
for outbox in False, True:
    note.apply_async([outbox], queue="everyone", outbox=outbox)
"""
SERIALIZERS = {
    "pickle": ("application/x-python-serialize", "range(3)"),
    "own_json": ("application/x-own-json", "'zoë'"),
    "msgpack": ("application/x-msgpack", "bytes([0, 255])"),
}
"""The content type of each, and an argument."""


def long(*values):
    return pytest.param(*values, marks=pytest.mark.long)


def kinds(shop):
    with psycopg.connect(shop.url) as conn:
        return [kind for (kind,) in conn.execute("select kind from relay.outbox")]


def compare_with_plain_celery(shop, redis_url, argument="'alone'"):
    """The only difference must be the task that was rolled back."""
    shop.celery(result_backend=redis_url)
    shop.settings["CLASS_FROM"] = "celery"
    with shop.worker() as worker:
        shop.call(CALLS % argument)
        plain = shop.take_notes(8, worker)
        # A killed worker would leave a task unacknowledged, or a long poll open.
        worker.process.terminate()
        worker.process.wait(60)
    plain.remove("rolled back")
    del shop.settings["CLASS_FROM"]
    shop.install()
    with shop.worker("prefork") as worker:
        shop.call(CALLS % argument)
        assert (len(kinds(shop)), shop.notes()) == (6, [])
        with shop.running_relay() as relay:
            assert shop.take_notes(7, worker, relay) == plain
        assert "straight to the broker" not in worker.tail(1000)


@pytest.mark.parametrize("framework", ["django", long("sqlalchemy")])
@pytest.mark.parametrize("version", [one if one == "5.6" else long(one) for one in VERSIONS])
def test_versions(shop, broker, redis_url, version, framework):
    shop.python = python_with(*VERSIONS[version])
    if framework == "sqlalchemy":
        shop.driver = "psycopg" if PSYCOPG in VERSIONS[version] else "psycopg2"
    compare_with_plain_celery(shop, redis_url)


@pytest.mark.long
@pytest.mark.parametrize(
    ("broker", "version"),
    [("sqs", "5.3"), ("sqs-fifo", "5.5"), ("sqs", "newest"), ("rabbitmq", "5.3"), ("rabbitmq", "5.6")],
    indirect=["broker"],
)
def test_versions_on_other_brokers(shop, broker, redis_url, version):
    shop.python = python_with(*VERSIONS[version])
    compare_with_plain_celery(shop, redis_url)


@pytest.mark.parametrize("broker", ["sqs-fifo", "sqs"], indirect=True)
@pytest.mark.long
def test_sqs(shop, broker, redis_url):
    """A retry has the id of its task, and a FIFO queue must not drop it as a copy."""
    compare_with_plain_celery(shop, redis_url)


@pytest.mark.long
@pytest.mark.parametrize(
    ("broker", "serializer"),
    [*(("redis", name) for name in SERIALIZERS), ("rabbitmq", "pickle"), ("rabbitmq", "own_json"), ("sqs", "pickle")],
    indirect=["broker"],
)
def test_serializers(shop, broker, redis_url, serializer):
    content_type, argument = SERIALIZERS[serializer]
    shop.celery(task_serializer=serializer, result_serializer="pickle", accept_content=[serializer, "pickle"])
    shop.celery(outbox_content_types=[content_type])
    shop.sink(**broker, content_types=[content_type])
    compare_with_plain_celery(shop, redis_url, argument)


@pytest.mark.parametrize("broker", ["redis", "rabbitmq"], indirect=True)
@pytest.mark.long
def test_pickle_is_sent_only_once_the_sink_lists_it(shop, broker):
    content_type, argument = SERIALIZERS["pickle"]
    shop.celery(task_serializer="pickle", accept_content=["pickle"], outbox_content_types=[content_type])
    shop.install()
    with shop.worker() as worker:
        shop.call(f"note.delay({argument})")
        shop.relay("run", "--drain")
        assert content_type in shop.relay("dead", "list", "--json").stdout
        shop.sink(**broker, content_types=[content_type])
        shop.relay("dead", "requeue", "--all", "--yes")
        with shop.running_relay() as relay:
            assert shop.take_notes(1, worker, relay) == ["range(0, 3)"]


@pytest.mark.long
@pytest.mark.parametrize("version", ["5.3", "5.4", "newest"])
def test_broadcast_on_sentinel(shop, version):
    shop.python, shop.settings["BROADCAST"] = python_with(*VERSIONS[version]), "everyone"
    with run_redis_sentinel(sentinels=1) as servers, servers.primary.client() as primary:
        url = f"sentinel://{CLIENT}:{CLIENT}@127.0.0.1:{servers.sentinels[0].port}/0"
        shop.celery(broker_url=url, broker_transport_options={"master_name": servers.name})
        shop.celery(worker_enable_remote_control=False)
        shop.sink(type="celery", url=servers.url)
        shop.install()
        with shop.worker() as worker:
            wait_until(primary.pubsub_numpat, timeout=90)
            shop.call(BROADCASTS)
            assert shop.take_notes(1, worker) == ["False"]
            shop.relay("run", "--drain")
            assert shop.take_notes(1, worker) == ["True"]
