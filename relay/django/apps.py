"""The app's configuration, which connects its checks and signal receivers."""

import os
import sys

from django.apps import AppConfig
from django.core.checks import Tags, register
from django.core.signals import request_finished
from django.db.backends.signals import connection_created
from django.db.models.signals import post_migrate, pre_migrate

from relay.django import checks, databases_in_tests, schema, senders
from relay.write import django_threads


class RelayConfig(AppConfig):
    name = "relay.django"
    label = "relay"
    verbose_name = "Outbox relay"

    def ready(self) -> None:
        register(checks.check_settings, "relay")
        register(checks.check_databases, "relay", Tags.database)
        register(checks.check_at_runserver, "relay")
        pre_migrate.connect(schema.upgrade_early, sender=self)
        post_migrate.connect(databases_in_tests.prepare, sender=self)
        connection_created.connect(databases_in_tests.extend_flush)
        request_finished.connect(senders.watch_celery)
        senders.watch_celery()
        django_threads.track_connections()
        if os.environ.get("OUTBOX_RELAY_REPORT"):
            import relay.report  # noqa: F401
        if "celery" in sys.modules:  # A worker has imported Celery before it sets Django up.
            from relay.django import celery_worker  # noqa: F401
