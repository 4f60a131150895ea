"""Schedules in a real database, whose ticks a test runs step by step."""

import json
from contextlib import closing
from datetime import UTC, datetime
from types import SimpleNamespace

import pytest

from relay.admin.apply import apply
from relay.config.load import load
from relay.database.connection import Database
from relay.maintenance import ticks

YEARLY = {"cron": "@yearly", "kind": "report"}
EACH_SECOND = {"cron": "* * * * * *", "kind": "beat"}


@pytest.fixture
def database(outbox):
    outbox.configure()
    with closing(Database(outbox.url)) as database:
        yield database


def store(outbox, **schedules):
    outbox.environment["RELAY_SCHEDULES"] = json.dumps(schedules)
    with closing(Database(outbox.url)) as database:
        return apply(database, load(None, outbox.environment))


def make_due(outbox, years=1):
    """As if no relay had run since so many ticks of a yearly schedule."""
    outbox.sql("update relay.schedules set next_tick = next_tick - make_interval(years => %s), retry_at = null", years)


def tick(database):
    return ticks.Ticks(database, SimpleNamespace(may_be_due=True)).run().freed


def new_year(outbox, years=0):
    return datetime(outbox.sql("select now()")[0][0].astimezone(UTC).year + years, 1, 1, tzinfo=UTC)
