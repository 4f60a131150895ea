"""The tests of an application with SQLAlchemy. The comments are those of `django_cases.py`."""

import json
import os
from importlib import import_module

import pytest
import sqlalchemy as sa
from sqlalchemy import orm

from relay.celery import bind

engine = sa.create_engine(os.environ["URL"], future=True)
app = import_module(os.environ["MODULE"]).Celery(broker="memory://")
app.conf.update(json.loads(os.environ["CONF"]), outbox_database=engine)


class Order(orm.declarative_base()):
    __tablename__ = "orders"
    id = sa.Column(sa.Integer, primary_key=True)


@app.task
def mail(*_):
    pass


@app.task
def parent():
    mail.delay()  # eager -> no_transaction


@pytest.fixture(params=["committing", "wrapped"])
def session(request):
    Order.metadata.create_all(engine)
    with engine.connect() as conn:
        if request.param == "wrapped":
            conn.begin()
        with orm.Session(conn) as session:
            yield session


def test_unbound(session):
    mail.delay("s3cret")  # -> no_transaction
    session.add(order := Order())
    mail.delay()  # -> in_transaction
    session.commit()
    mail.delay(order.id)  # -> after_commit
    session.delete(order)
    mail.delay()  # -> rolled_back


def test_bound(session):
    with bind(session):
        mail.delay()  # -> in_transaction
        with session.begin():
            session.add(order := Order())
            parent.delay()  # -> in_transaction
        mail.delay()  # -> after_commit
        mail.delay(order.id)  # -> after_commit
        session.commit()
        mail.delay(order.id)  # -> after_commit
        session.close()
        session.add(Order())
        mail.delay()  # -> rolled_back
        session.rollback()


def test_loop(session):
    with bind(session):
        for _ in range(3):
            session.add(order := Order())
            session.commit()
            mail.delay(order.id)  # -> after_commit
        session.rollback()


def test_loop_with_failures():
    Order.metadata.create_all(engine)
    with orm.Session(engine) as session, bind(session):
        for number in -1, -1, -2, -2:
            try:
                session.execute(sa.insert(Order).values(id=number))
                session.commit()
                mail.delay(session.get(Order, number).id)  # -> after_commit
            except sa.exc.IntegrityError:
                session.rollback()


def test_listener(session):
    sa.event.listen(session, "after_commit", lambda _: mail.delay())  # -> after_commit
    with bind(session), session.begin():
        session.add(Order())


def test_connection():
    with engine.begin() as conn, bind(conn):
        mail.delay()  # -> in_transaction
        savepoint = conn.begin_nested()
        mail.delay()  # -> rolled_back
        savepoint.rollback()
