import os

import pytest
from fastapi.testclient import TestClient
from relay.testing import Outbox
from sqlalchemy import NullPool, create_engine

import fastapi_shop
import fastapi_sync_shop
import flask_shop

pytest_plugins = ["relay.testing"]


@pytest.fixture
def outbox_connection():
    with create_engine(os.environ["DATABASE_URL"], poolclass=NullPool).begin() as conn:
        yield conn
        Outbox(conn).drain(scheduled=True)  # The next test begins with an empty outbox.


@pytest.fixture(params=[TestClient(fastapi_shop.app), TestClient(fastapi_sync_shop.app), flask_shop.app.test_client()])
def client(request):
    with request.param as client:
        yield client


def test_an_order_gets_a_receipt(client, outbox):
    assert client.post("/orders/10").status_code == 200
    (task,) = outbox.published("tasks.send_receipt")
    args, kwargs, _ = task.payload
    assert (len(args), kwargs) == (1, {})


def test_a_refused_order_gets_none(client, outbox):
    assert client.post("/orders/500").status_code == 400
    assert outbox.published() == []
