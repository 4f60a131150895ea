"""The Celery app, with Django or SQLAlchemy. Its tasks append lines of JSON to the file `notes`."""

import json
import os
import time
from contextlib import contextmanager
from importlib import import_module

from kombu import Queue, serialization
from kombu.common import Broadcast
from shop import settings

serialization.register("own_json", json.dumps, json.loads, "application/x-own-json", "utf-8")
app = import_module(settings.CLASS_FROM).Celery("shop")
app.config_from_object(settings, namespace="CELERY")
if hasattr(settings, "BROADCAST"):
    app.conf.task_queues = [Queue("celery"), Broadcast(settings.BROADCAST)]

if "DJANGO_SETTINGS_MODULE" in os.environ:
    from django.db.transaction import atomic
else:
    from sqlalchemy import create_engine, text
    from sqlalchemy.orm import Session

    from relay.celery import bind

    engine = app.conf.outbox_database = create_engine(settings.ENGINE_URL)

    @contextmanager
    def atomic():
        with Session(engine) as session, bind(session):
            session.execute(text("create table if not exists orders (id bigint)"))
            yield
            session.commit()


@app.task(name="note")
def note(value):
    with open("notes", "a") as notes:
        print(json.dumps([str(value), time.time()]), file=notes)
    return value


@app.task(name="retries", bind=True)
def retries(self, value):
    if not self.request.retries:
        raise self.retry(countdown=0)
    return value
