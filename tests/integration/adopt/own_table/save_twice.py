"""A Django application that creates each job in autocommit, and then saves its whole row again."""

import sys
import time

import django
from django.conf import settings
from django.db import models
from psycopg.conninfo import conninfo_to_dict

given = conninfo_to_dict(sys.argv[1])
place = {"NAME": given["dbname"], **{key.upper(): given.get(key, "") for key in ("host", "port", "user", "password")}}
settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.postgresql", **place}}, USE_TZ=True)
django.setup()


class Job(models.Model):
    id = models.AutoField(primary_key=True)
    payload = models.TextField(default="[]")
    status = models.TextField(default="new")
    due = models.IntegerField(default=lambda: int(time.time()))

    class Meta:
        app_label = "shop"
        db_table = "jobs"


for _ in range(200):
    job = Job.objects.create()
    job.payload = f"[{job.id}]"
    job.save()
