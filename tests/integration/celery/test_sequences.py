"""Random sequences of an application's steps, with plain Celery and with ours. A model says which tasks must arrive."""

import asyncio
import re
from contextlib import closing, contextmanager, nullcontext
from dataclasses import dataclass, field
from random import Random

import celery
import psycopg
import psycopg2
import pytest
import sqlalchemy as sa
from django.db import transaction
from sqlalchemy import orm
from sqlalchemy.util import greenlet_spawn

from relay.celery import Celery, bind
from tests.harness.orm_models import Base, Order
from tests.harness.orm_writers import django_database

WEIGHTS = {"change": 4, "read": 3, "send": 6, "commit": 4, "rollback": 2, "close": 1, "begin": 1}
WEIGHTS |= {"savepoint": 2, "release": 2, "undo": 2}
"""`undo` rolls back to the last savepoint."""


@dataclass
class Model:
    """A sequence of steps, and the numbers of the changes and sends that they must and must not leave behind."""

    autocommit: bool
    steps: list = field(default_factory=list)
    kept: set = field(default_factory=set)
    lost: set = field(default_factory=set)
    scopes: list = field(default_factory=lambda: [[]])
    """The changes and sends of the transaction, and of each open savepoint."""
    after_change: set = field(default_factory=set)
    history: list = field(default_factory=list)
    """The steps of the open transaction."""
    has_committed: bool = False

    def allows(self, step):
        if step == "begin":
            return not self.history
        if step in ("release", "undo"):
            return len(self.scopes) > 1
        return not self.autocommit or bool(self.history) or step not in ("savepoint", "commit", "rollback")

    def take(self, step):
        number = len(self.steps)
        self.steps.append(step)
        if self.autocommit and not self.history and step != "begin":
            self.kept.add(number)
            return
        self.history.append(step)
        if step == "send" and self.has_committed and {*self.history} <= {"read", "send"}:
            self.kept.add(number)
        elif step in ("change", "send"):
            self.scopes[-1].append(number)
            if any(self.steps[one] == "change" for scope in self.scopes for one in scope):
                self.after_change.add(number)
        elif step == "savepoint":
            self.scopes.append([])
        elif step == "release":
            self.scopes[-2:] = [self.scopes[-2] + self.scopes[-1]]
        elif step == "undo":
            self.lost |= self.after_change & {*self.scopes.pop()}
        elif step in ("commit", "rollback", "close"):
            ended = {one for scope in self.scopes for one in scope}
            self.kept |= ended if step == "commit" else set()
            self.lost |= set() if step == "commit" else ended & self.after_change
            self.scopes, self.history = [[]], []
            self.has_committed |= step == "commit"

    def numbers(self, step):
        return {number for number, one in enumerate(self.steps) if one == step}


def random_model(seed, program):
    random, model = Random(seed), Model(program.autocommit)
    while len(model.steps) < 25:
        (step,) = random.choices([*WEIGHTS], [*WEIGHTS.values()])
        if model.allows(step) and hasattr(program, step):
            model.take(step)
    if model.allows("rollback"):
        model.take("rollback")
    return model


class OnConnection:
    autocommit = False

    def __init__(self, conn):
        self.conn, self.savepoints = conn, []

    def change(self, number):
        self.conn.execute(sa.insert(Order).values(id=number))

    def read(self):
        self.conn.execute(sa.select(Order.id)).all()

    def begin(self):
        self.conn.begin()

    def savepoint(self):
        self.savepoints.append(self.conn.begin_nested())

    def release(self):
        self.savepoints.pop().commit()

    def undo(self):
        self.savepoints.pop().rollback()

    def commit(self):
        self.conn.commit()

    def rollback(self):
        self.conn.rollback()

    def state(self):
        driver = self.conn.connection.dbapi_connection
        return self.conn.in_transaction(), driver.autocommit, driver.isolation_level


class OnSession(OnConnection):
    def change(self, number):
        self.conn.add(Order(id=number)) if number % 2 else super().change(number)

    def close(self):
        self.conn.close()

    def state(self):
        return self.conn.in_transaction(), self.conn.bind.pool.checkedout()


class OnDriver:
    autocommit = False

    def __init__(self, conn):
        self.conn = conn

    def change(self, number):
        self.conn.cursor().execute("insert into orders values (%s)", [number])

    def read(self):
        self.conn.cursor().execute("select * from orders")

    def commit(self):
        self.conn.commit()

    def rollback(self):
        self.conn.rollback()

    def state(self):
        return self.conn.info.transaction_status, self.conn.autocommit


class InDjango(OnDriver):
    """With `atomic` for transactions and savepoints."""

    autocommit = True

    def __init__(self, conn):
        self.conn, self.blocks = conn, []

    def savepoint(self):
        self.blocks.append(transaction.atomic())
        self.blocks[-1].__enter__()

    begin = savepoint

    def release(self):
        self.blocks.pop().__exit__(None, None, None)

    def undo(self):
        self.blocks.pop().__exit__(KeyError, KeyError(), None)

    def commit(self):
        while self.blocks:
            self.release()

    def rollback(self):
        while self.blocks:
            self.undo()

    def close(self):
        self.conn.close()
        self.rollback()

    def state(self):
        return self.conn.get_autocommit(), self.conn.in_atomic_block, self.conn.connection.info.transaction_status


class InDjangoByHand(InDjango):
    """With AUTOCOMMIT off."""

    autocommit = False

    def commit(self):
        super().commit()
        transaction.commit()

    def rollback(self):
        super().rollback()
        transaction.rollback()

    def close(self):
        super().rollback()
        self.conn.close()


PROGRAMS = {
    "session": OnSession,
    "session with psycopg2": OnSession,
    "session with asyncpg": OnSession,
    "connection": OnConnection,
    "connection with asyncpg": OnConnection,
    "session, unbound": OnSession,
    "session, unbound, with asyncpg": OnSession,
    "connection, unbound": OnConnection,
    "connection, unbound, with asyncpg": OnConnection,
    "psycopg": OnDriver,
    "psycopg2": OnDriver,
    "django": InDjango,
    "django by hand": InDjangoByHand,
}


@contextmanager
def opened(name, url):
    if name.startswith("django"):
        with django_database(url, "default") as conn, pytest.MonkeyPatch.context() as patch:
            patch.setitem(conn.settings_dict, "AUTOCOMMIT", name == "django")
            patch.setattr(conn, "run_commit_hooks_on_set_autocommit_on", False)
            yield conn
    elif name.startswith("psycopg"):
        with closing((psycopg if name == "psycopg" else psycopg2).connect(url)) as conn, bind(conn):
            yield conn
    else:
        engine = sa.create_engine(url.replace("postgresql:", f"postgresql+{name.partition(' with ')[2] or 'psycopg'}:"))
        with orm.Session(engine) if name.startswith("session") else engine.connect() as conn:
            with nullcontext() if "unbound" in name else bind(conn):
                yield conn
        engine.dispose()


@pytest.mark.parametrize("seeds", [range(8), pytest.param(range(8, 80), marks=pytest.mark.long)], ids=["few", "many"])
@pytest.mark.parametrize("name", PROGRAMS)
@pytest.mark.one_case
def test_random_sequences(new_app, engine, outbox, written, redis_url, redis_client, caplog, name, seeds):
    Base.metadata.create_all(engine)
    settings = {"broker_url": redis_url, "outbox_database": None if name.startswith("django") else engine}
    plain, ours = new_app(celery.Celery, broker_url=redis_url), new_app(Celery, **settings)

    def run(app, steps):
        outbox.sql("delete from orders; delete from relay.outbox")
        with opened(name, outbox.url) as conn:
            program = PROGRAMS[name](conn)
            for number, step in enumerate(steps):
                method = app.add.delay if step == "send" else getattr(program, step)
                method(number) if step in ("change", "send") else method()
            return program.state(), {row[0] for row in outbox.sql("select id from orders")}

    for seed in seeds:
        model = random_model(seed, PROGRAMS[name])
        sends, story = model.numbers("send"), f"seed {seed}: {[*enumerate(model.steps)]}"
        caplog.clear()
        redis_client.flushdb()
        ends = [
            asyncio.run(greenlet_spawn(run, app, model.steps)) if "asyncpg" in name else run(app, model.steps)
            for app in (plain, ours)
        ]
        arrived = written()
        assert ends[0] == ends[1], story
        assert ends[1][1] == model.kept & model.numbers("change"), story
        assert redis_client.llen("celery") == len(sends), story  # Those of plain Celery.
        assert model.kept & sends <= {*arrived} <= sends - model.lost, story
        assert len(arrived) == len({*arrived}), story
        if name != "psycopg2":  # It reports no rollback.
            names = [record.args[0] for record in caplog.records if getattr(record, "code", "") == "tasks_dropped"]
            logged = sum(1 + int(re.sub(r"\D", "", first_and_more) or 0) for first_and_more in names)
            assert logged == len(sends) - len(arrived), story
