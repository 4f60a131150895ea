"""Celery's own app: Django's tasks need nothing of `relay.celery`."""

from celery import Celery

app = Celery("project")
app.config_from_object("django.conf:settings", namespace="CELERY")
app.autodiscover_tasks()
