"""A Django project's tests. A comment with an arrow gives what the report must say about its line."""

import json
import os
from contextlib import suppress
from functools import partial
from importlib import import_module

from asgiref.sync import async_to_sync, sync_to_async
from celery import group
from django.db import connection
from django.db.transaction import atomic, on_commit
from django.test import TestCase, TransactionTestCase

from relay.celery import asend

app = import_module(os.environ["MODULE"]).Celery(broker="memory://")
app.conf.update(json.loads(os.environ["CONF"]))


class AfterCommit(app.Task):
    def apply_async(self, *args, **kwargs):
        on_commit(lambda: super(AfterCommit, self).apply_async(*args, **kwargs))


@app.task
def mail(*_):
    pass


@app.task(base=AfterCommit)
def deferred():
    pass


@app.task(bind=True)
def parent(self):
    if not self.request.retries:
        raise self.retry(countdown=0)
    mail.delay()  # eager -> no_transaction


async def coroutine():
    mail.delay()  # -> in_transaction
    await asend(mail.s())  # -> in_transaction
    await sync_to_async(mail.delay)()  # -> in_transaction


@atomic
def in_own_transaction():
    mail.delay()  # -> after_commit callback


def place_order():
    ran = []
    mail.delay("s3cret")  # -> no_transaction
    mail.apply()
    on_commit(mail.delay)  # -> no_transaction callback_at_once
    with atomic():
        mail.delay("s3cret")  # -> in_transaction
        mail.delay_on_commit()  # -> in_transaction
        group(mail.s(), mail.s()).delay()  # -> in_transaction
        parent.delay()  # -> in_transaction
        mail.apply_async(outbox=False)  # -> no_transaction opted_out
        async_to_sync(coroutine)()
        on_commit(lambda: ran.append(mail.delay()))  # -> after_commit callback
        on_commit(partial(mail.delay, 1))  # -> after_commit callback
        on_commit(in_own_transaction)
        deferred.delay()  # -> after_commit callback
        with suppress(KeyError), atomic():
            mail.delay()  # -> rolled_back
            on_commit(mail.delay)
            raise KeyError
        assert not ran
    with suppress(KeyError), atomic():
        mail.delay()  # -> rolled_back
        raise KeyError


class Wrapped(TestCase):
    def test_order(self):
        with self.captureOnCommitCallbacks(execute=True):
            place_order()

    def test_callbacks_look_the_same_and_do_not_run(self):
        callback = partial(mail.delay, 1)
        with atomic():
            on_commit(callback)  # -> after_commit callback_not_run
            on_commit(self.fail)
        first, second = (entry[1] for entry in connection.run_on_commit)
        assert (first, first.args, isinstance(first, partial), second) == (callback, (1,), True, self.fail)


class Committing(TransactionTestCase):
    def test_order(self):
        place_order()
