from __future__ import annotations

from contextlib import ExitStack

import celery
import pytest
import sqlalchemy as sa
from celery.backends.redis import RedisBackend
from kombu import pools

from relay.celery import Celery

both = pytest.mark.parametrize("app_class", [celery.Celery, Celery], ids=["plain", "ours"])


def add(*args, **kwargs):
    pass


def _disconnect(app):
    if isinstance(app.backend, RedisBackend):
        app.backend.result_consumer.stop()
        app.backend.result_consumer._pubsub = None  # A result that is collected later would connect to unsubscribe.
        app.backend.client.connection_pool.disconnect()


@pytest.fixture
def engine(relay_database_url):
    engine = sa.create_engine(relay_database_url.replace("postgresql:", "postgresql+psycopg:"))
    yield engine
    engine.dispose()


@pytest.fixture
def new_app(engine):
    """Makes applications with the task `add`. By default their broker is in memory, and must stay empty."""
    pools.reset()  # They are shared by all applications of a process.
    with ExitStack() as stack:
        stack.callback(pools.set_limit, 10)
        stack.callback(pools.reset)

        def new(app_class=Celery, **settings):
            app = stack.enter_context(app_class(set_as_current=False, fixups=[]))
            app.conf.update({"broker_url": "memory://", "outbox_database": engine, "outbox_timeout": 30, **settings})
            app.add = app.task(add, name="add", shared=False, lazy=False)
            stack.callback(_disconnect, app)
            return app

        yield new


@pytest.fixture
def written(outbox):
    """Gives the first argument of each committed task, in order."""
    return lambda: [row[0] for row in outbox.sql("select payload->0->0 from relay.outbox order by id")]


@pytest.fixture
def app_with(new_app, app_class, redis_url):
    return lambda **settings: new_app(app_class, broker_url=redis_url, **settings)


@pytest.fixture
def sent(app_class, written, redis_client):
    """Gives the number of tasks that have left. Ours must all be in the outbox."""
    return lambda: len(written()) if app_class is Celery else redis_client.llen("celery")
