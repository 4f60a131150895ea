"""The project's own tests. Each pair passes only if the first of the two has left nothing behind."""
# ruff: noqa: PT027

import json
from datetime import datetime
from io import StringIO
from types import SimpleNamespace

import psycopg
from django.core.management import CommandError, call_command
from django.db import ConnectionHandler, connection, transaction
from django.test import SimpleTestCase, TestCase, TransactionTestCase, override_settings

from relay import InvalidMessage, enqueue, first_delivery, publish
from relay.django import project
from relay.django.local import run_task as run_in_relay
from relay.django.testing import OutboxAssertions, run_task
from shop import tasks
from sinks.local import Defer, Reject


class Isolation(OutboxAssertions):
    def test_one(self):
        self.assertNotPublished()
        with transaction.atomic():
            publish(connection, "order.paid", {"id": 1})
            with first_delivery(connection, "consumer", "same id") as is_first:
                assert is_first
        self.assertPublished("order.paid", {"id": 1}, sink="audit")

    test_two = test_one


class RolledBack(Isolation, TestCase):
    pass


class Flushed(Isolation, TransactionTestCase):
    pass


class FlushedWithoutSignal(Isolation, TransactionTestCase):
    serialized_rollback = True


class FlushedWithoutTheApp(Isolation, TransactionTestCase):
    available_apps = ("shop",)


class Commands(TransactionTestCase):
    def test_call_command_uses_the_test_database(self):
        tasks.fail.enqueue()
        call_command("relay", "messages", "list", "--json", stdout=(output := StringIO()))
        assert [one["kind"] for one in json.loads(output.getvalue())] == ["shop.tasks.fail"]

    def test_exit_code_is_an_error(self):
        with self.assertRaises(CommandError) as raised:
            call_command("relay", "pause", "nowhere", "--reason=none", stderr=(errors := StringIO()))
        assert raised.exception.returncode == 2
        assert "nowhere" in errors.getvalue()


class Assertions(OutboxAssertions, TestCase):
    def fails(self, assertion, *args, **kwargs):
        with self.assertRaises(AssertionError) as raised:
            assertion(*args, **kwargs)
        return str(raised.exception)

    def test_messages(self):
        publish(connection, "order.paid", {"id": 1}, key="a")
        publish(connection, "order.paid", b"\xff")
        self.assertPublished("order.*", count=2)
        self.assertPublished("order.paid", b"\xff")
        self.assertPublished("order.paid", key="a")
        assert "{'id': 1}" in self.fails(self.assertPublished, "order.paid", {"id": 2})
        self.fails(self.assertPublished, "order.paid")
        self.fails(self.assertPublished, "order.paid", key="a", sink="tasks")
        self.fails(self.assertNotPublished, "order.paid")

    def test_message_without_a_route(self):
        publish(connection, "invoice.sent", {})
        assert "route" in self.fails(self.assertPublished, "invoice.sent")

    def test_tasks_and_jobs(self):
        tasks.describe.enqueue(1, to="a")
        enqueue(connection, "shop.Job", [2])
        self.assertEnqueued(tasks.describe, (1,), {"to": "a"})
        self.assertEnqueued("shop.Job", [2])
        self.assertNotEnqueued(tasks.fail)
        self.fails(self.assertEnqueued, tasks.describe, kwargs={"to": "b"})
        self.fails(self.assertNotEnqueued, tasks.describe)

    def test_run_task_passes_the_exception_on(self):
        tasks.fail.enqueue()
        self.assertRaises(KeyError, self.outbox.drain, run_task)


class Backend(OutboxAssertions, TestCase):
    def column(self, name):
        with connection.cursor() as cursor:
            cursor.execute(f"select {name} from relay.outbox order by id")
            return [value for (value,) in cursor.fetchall()]

    def test_result_has_the_id_of_the_message(self):
        seen = []
        tasks.signals.task_enqueued.connect(receiver := lambda task_result, **_: seen.append(task_result))
        self.addCleanup(tasks.signals.task_enqueued.disconnect, receiver)
        result = tasks.describe.enqueue()
        assert (seen, result.status, self.column("message_id::text")) == ([result], "READY", [result.id])
        assert not tasks.describe.get_backend().supports_get_result
        self.assertRaises(NotImplementedError, result.refresh)

    def test_priorities(self):
        for priority in (100, 1, 0, -1):
            tasks.describe.using(priority=priority).enqueue()
        assert self.column("priority") == ["high", "high", None, "low"]

    @override_settings(USE_TZ=False, TIME_ZONE="Asia/Tokyo")
    def test_time_without_a_zone_is_in_that_of_the_project(self):
        tasks.describe.using(run_after=datetime.fromisoformat("2100-01-01T09:00")).enqueue()
        assert self.column("run_at = '2100-01-01T00:00Z'") == [True]

    def test_refused_argument_leaves_the_transaction_usable(self):
        self.assertRaises(InvalidMessage, tasks.describe.enqueue, float("nan"))
        self.assertRaises(TypeError, tasks.describe.enqueue, object())
        tasks.describe.enqueue({1: b"text"})
        self.assertEnqueued(tasks.describe, [{"1": "text"}])

    def test_settings_are_checked(self):
        backend = type(tasks.describe.get_backend())("other", {"OPTIONS": {"database": "x", "DATABASE": "nowhere"}})
        with self.modify_settings(INSTALLED_APPS={"remove": "relay.django"}):
            assert [error.id for error in backend.check()] == ["relay.E001", "relay.E002", "relay.E003"]


class WithoutDatabase(SimpleTestCase):
    def test_local_sink_calls_only_tasks(self):
        task = {"args": [], "kwargs": {}, "task": {}}
        for kind, payload, outcome in [
            ("shop.tasks.note", task, Reject),
            ("shop.__main__.main", task, Reject),
            ("shop.tasks.fail", [1], Reject),
            ("shop.tasks.of_the_next_release", task, Defer),
        ]:
            self.assertRaises(outcome, run_in_relay, SimpleNamespace(kind=kind, payload=payload, body=None))

    def test_url_has_what_the_settings_say(self):
        odd = "a b@c:/?#%${d}+ü"
        options = {"sslmode": "require", "options": "-c work_mem=1MB", "assume_role": "the owner", "pool": False}
        given = {"NAME": odd, "USER": odd, "PASSWORD": odd, "HOST": "/run/pg sockets", "PORT": 5, "OPTIONS": options}
        other = ConnectionHandler({"default": {"ENGINE": "django.db.backends.postgresql", **given}})["default"]
        assert psycopg.conninfo.conninfo_to_dict(project.load_configuration(other).database_url()) == {
            **dict.fromkeys(("dbname", "user", "password"), odd),
            "host": "/run/pg sockets",
            "port": "5",
            "sslmode": "require",
            "options": "-c work_mem=1MB -c role=the\\ owner",
        }
