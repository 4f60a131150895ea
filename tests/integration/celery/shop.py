"""A Django application with Celery, for a real worker. Its tasks note in the table `ran` what they did."""

import os

import django
from celery import chord, shared_task
from django.conf import settings
from django.db import connection, transaction
from psycopg.conninfo import conninfo_to_dict

from relay.celery import Celery

info = conninfo_to_dict(os.environ["DATABASE_URL"])
place = {"NAME": info["dbname"], "USER": info["user"], "HOST": info["host"], "PORT": info["port"]}
settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.postgresql", **place}})
django.setup()

app = Celery(broker=os.environ["BROKER_URL"], backend=os.environ["BACKEND_URL"])
app.conf.beat_schedule = {"tick": {"task": "note", "schedule": 0.5, "args": ["beat"]}}


@shared_task(name="note")
def note(text):
    with connection.cursor() as cursor:
        cursor.execute("insert into ran values (%s)", [str(text)])
    return text


@shared_task(name="retries", bind=True, outbox={"dedupe_key": "one"})
@transaction.atomic
def retries(self):
    note.delay(f"attempt {self.request.retries}")
    if not self.request.retries:
        raise self.retry(countdown=0.1)
    return "retried"


@shared_task(name="replaces", bind=True)
@transaction.atomic
def replaces(self, text):
    return self.replace(chord([note.si(f"{text}, a"), note.si(f"{text}, b")], note.s()))
