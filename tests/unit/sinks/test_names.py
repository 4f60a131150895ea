"""The names that consumers get for kinds."""

import json
from base64 import b64decode

import pytest

from relay.write.django_tasks import headers_of
from sinks.base import SinkConfig
from sinks.redis.sidekiq import SidekiqOptions
from sinks.redis.sidekiq_job import ACTIVE_JOB_CLASS, JobWriter
from sinks.shared.envelopes.celery import named
from sinks.shared.names import NamingOptions, name_warnings
from sinks.sqs.celery import TaskMaker
from sinks.sqs.options import SqsOptions
from sinks.testing import message
from tests.harness.celery_messages import task
from tests.harness.facts import Facts
from tests.unit.configured import DATABASE, problems, settings

PASCAL = {"naming": "PascalCase"}


@pytest.mark.parametrize(
    ("keys", "kinds", "name"),
    [
        ({}, ["send_receipt"], "send_receipt"),
        (PASCAL, ["send_receipt", "send-receipt", "sendReceipt", "SEND_RECEIPT", "_send receipt"], "SendReceipt"),
        (PASCAL, ["shop.pay_v2", "shop/pay-v2", "shop:pay_v2", "Shop\\PayV2", "Shop::PayV2"], "Shop::PayV2"),
        (PASCAL, ["sendHTML", "SendHTML"], "SendHTML"),
        (PASCAL, ["écrire"], "Écrire"),
        (PASCAL, ["..."], "..."),
        (PASCAL | {"name_separator": ""}, ["order.paid"], "OrderPaid"),
        (PASCAL | {"name_suffix": "Job"}, ["send", "send_job", "SendJob"], "SendJob"),
        (PASCAL | {"name_suffix": "Job", "name_prefix": "Jobs::"}, ["HardWorker"], "HardWorker"),
        (PASCAL | {"name_prefix": "Jobs::"}, ["send", "jobs.send"], "Jobs::Send"),
        (PASCAL | {"name_prefix": "App"}, ["apply"], "AppApply"),
        (PASCAL | {"name_suffix": "Job", "names": {"a": "b"}}, ["a"], "b"),
        ({"name_suffix": "Job"}, ["Send"], "SendJob"),
        ({"naming": "camelCase"}, ["send_receipt", "SendReceipt"], "sendReceipt"),
        ({"naming": "snake_case"}, ["SendHTMLMail", "send-html-mail"], "send_html_mail"),
        ({"naming": "kebab-case"}, ["SendReceipt", "SEND_RECEIPT"], "send-receipt"),
    ],
)
def test_rule_and_table(keys, kinds, name):
    options = SidekiqOptions(url="redis://unused", **keys)
    assert {options.name_of(kind) for kind in kinds} == {name}


def test_the_table_keeps_the_spelling_of_its_kinds(tmp_path):
    sink = '[sinks.jobs]\ntype = "celery"\nurl = "redis://unused"\nnames = { "Order.paid-v2" = "shop.ship" }'
    assert settings(tmp_path, DATABASE + sink).sinks["jobs"].options.name_of("Order.paid-v2") == "shop.ship"


@pytest.mark.parametrize(
    ("keys", "facts"),
    [
        ('type = "sidekiq"\nurl = "redis://a"\nnames = { order.paid = "Paid" }', "names ... quotes"),
        ('type = "sidekiq"\nurl = "redis://a"\nnames = { paid = "" }', "names.paid"),
        ('type = "bullmq"\nurl = "redis://a"\nnaming = "pascal"', "naming ... PascalCase"),
        ('type = "sqs"\nqueue = "a"\nregion = "eu-west-1"\nname_prefix = "a."', "name_prefix ... celery"),
        ('type = "rabbitmq"\nurl = "amqp://a"\nnames = { a = "b" }', "names ... celery"),
    ],
)
def test_a_mistake_is_named(tmp_path, keys, facts):
    assert problems(tmp_path, f"{DATABASE}[sinks.jobs]\n{keys}") == [Facts(facts)]


@pytest.mark.parametrize("headers", [task().headers, {"celery": {"protocol": 2}}, headers_of("a", "1", "default")])
def test_only_the_table_renames_a_task_that_has_its_real_name(headers):
    one = message(1, kind="a", headers=headers)
    assert named(one, NamingOptions(name_prefix="shop.")).kind == "a"
    assert named(one, NamingOptions(name_prefix="shop.", names={"a": "b"})).kind == "b"


def test_a_task_on_sqs_gets_its_name():
    maker = TaskMaker(SinkConfig("tasks", SqsOptions(envelope="celery", naming="snake_case", name_prefix="shop.")))
    body = maker.make(message(1, kind="Billing::SendReceipt"), 0, 0).fields["MessageBody"]
    assert json.loads(b64decode(body))["headers"]["task"] == "shop.billing.send_receipt"


def test_a_serialized_active_job_keeps_its_class():
    jobs = JobWriter(0, True, active_job=False, name_of=NamingOptions(names={"A": "B"}).name_of)
    one = message(1, kind="A", payload=b'{"job_class": "A"}')
    assert json.loads(jobs.write(one, "default", {"class": ACTIVE_JOB_CLASS}, scheduled=False))["wrapped"] == "A"


def test_an_enqueuer_gets_the_name_and_the_arguments_but_no_option_of_the_class():
    jobs = JobWriter(0, False, active_job=True, name_of=NamingOptions(names={"A": "B"}).name_of, enqueuer="Enqueuer")
    attributes = {"retry": 0, "retry_for": 1, "dead": False, "tags": ["x"]}
    job = json.loads(jobs.write(message(1, kind="A", payload=b"[7]"), "default", attributes, scheduled=False))
    assert (job["class"], job["args"]) == ("Enqueuer", ["B", [7]])
    assert {name: job[name] for name in attributes.keys() & job.keys()} == {"retry": True, "tags": ["x"]}


def test_only_a_sidekiq_sink_warns_and_of_a_bounded_number_of_kinds():
    kinds = ["Fine", "::Also::Fine", "Not Fine", *(f"kind_{number}" for number in range(30))]
    assert name_warnings(NamingOptions(), kinds) == []
    assert name_warnings(SidekiqOptions(url="redis://unused"), kinds) == [Facts('"Not Fine" ... "kind_0" ... 11')]
