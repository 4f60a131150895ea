"""The sinks for Celery and Sidekiq refuse the messages that a worker could not read, and take the others."""

import datetime as dt
import json
from decimal import Decimal
from uuid import uuid4

import pytest
from celery.app.task import Context
from celery.utils.time import maybe_iso8601
from kombu.utils import json as kombu_json

from sinks.base import SHADOW, Unsendable, read_headers
from sinks.redis.celery import CeleryOptions
from sinks.redis.sidekiq_job import ACTIVE_JOB_CLASS, JobWriter, attributes
from sinks.shared.envelopes.celery_checks import CONTEXT_INTERNALS
from sinks.shared.envelopes.kombu import document_of, text_of
from sinks.testing.messages import message


def celery_refusal(payload="[]", headers=None, own_types=(), **celery):
    one = message(1, payload=payload.encode(), headers={"celery": celery, **(headers or {})})
    try:
        text_of(document_of(one, None, "celery", keeps_route=True, json_types=own_types, content_types=()), None)
    except Unsendable as error:
        return str(error)
    return None


def task_header_refusal(**given):
    return celery_refusal(headers={"celery": {"headers": given}})


def fails(function, *arguments):
    try:
        function(*arguments)
    except ValueError, TypeError, AttributeError, ArithmeticError:
        return True
    return False


def test_typed_values_are_refused_exactly_where_kombu_fails():
    now = dt.datetime.now(dt.UTC)
    written = json.loads(kombu_json.dumps([now, now.date(), now.time(), Decimal("1.5"), uuid4(), b"a", b"\xff"]))
    names = [*{one["__type__"] for one in written}, "User", "", None, 1, []]
    values = [*(one["__value__"] for one in written), None, 1, "x", "é", [], {}, {"hex": 1}, {"hex": "0"}]
    cases = [{"__type__": name, "__value__": value} for name in names for value in values]
    for case in [*cases, {"__type__": "User"}, {"__type__": "User", "__value__": 1, "more": 1}]:
        text = json.dumps({"a": [case]})
        refusals = [
            celery_refusal(text),
            celery_refusal(text.replace("__type__", "\\u005f_type__")),
            task_header_refusal(trace=case),
            celery_refusal(headers={SHADOW: case}),
        ]
        assert [bool(one) for one in refusals] == [fails(kombu_json.loads, text)] * 4, case


def test_the_workers_own_types_can_be_listed():
    user = '[{"__type__": "User", "__value__": 1}]'
    assert "json_types" in celery_refusal(user)
    options = CeleryOptions.model_validate({"url": "redis://a", "json_types": ["User"]})
    assert celery_refusal(user, own_types=options.json_types) is None


@pytest.mark.parametrize("name", ["eta", "expires"])
def test_times(name):
    for text in ("2026-01-31T12:00:00.123456+01:00", "2026-01-31 12:00Z", "2026-01-31", "20260131T120000"):
        assert task_header_refusal(**{name: text}) is None
        assert maybe_iso8601(text).year == 2026
    for text in ("tomorrow", "", "60", "2026-02-30", "2026-01-31T12:00+01:00:30", "9999-12-31T23:59", "0001-01-01"):
        assert task_header_refusal(**{name: text}).startswith(f'header "celery.headers.{name}": expected a time like')
    assert task_header_refusal(expires="9999-12-31T23:59:59Z") is None


def test_headers_and_embed_cannot_break_the_request():
    assert {name for name, one in vars(Context).items() if callable(one) and name[:2] != "__"} <= CONTEXT_INTERNALS
    typed = {"__type__": "decimal", "__value__": "1"}
    for given in ({"get": 1}, {"headers": 1}, {"timelimit": [-1, None]}, {"stamps": typed}, {"chain": "x"}, {"id": []}):
        assert task_header_refusal(**given), given
        assert "embed" in celery_refusal(json.dumps([[], {}, given]), protocol=2)
    assert celery_refusal(json.dumps([[], typed, None]), protocol=2)
    assert celery_refusal('[[], {}, {"callbacks": [{"task": "a"}], "chord": null}]', protocol=2) is None
    assert "800 levels" in celery_refusal("[" * 801 + "]" * 801)


def sidekiq_job(header="{}", payload="[]"):
    one = message(1, payload=payload.encode(), headers=read_headers(f'{{"sidekiq": {header}}}'))
    return JobWriter(0, True, active_job=False).write(one, "default", attributes(one.headers), scheduled=False)


@pytest.mark.parametrize(
    ("header", "payload", "reason"),
    [
        (f'{{"backtrace": {10**30}}}', "[]", '"backtrace"'),
        (f'{{"a": {10**400}.5}}', "[]", 'header "sidekiq" is larger than any Float'),
        (f'{{"a": {"[" * 100}{"]" * 100}}}', "[]", 'header "sidekiq" 101 levels deep'),
        (f'{{"class": "{ACTIVE_JOB_CLASS}"}}', "[1]", "job data of ActiveJob"),
        ("{}", f"[{10**250}e99]", "larger than any Float"),
        ("{}", r'["\ud83d"]', "half a surrogate pair"),
        ("{}", r'{"\uDE00\uD83D": 1}', "half a surrogate pair"),
    ],
    ids=range(7),
)
def test_what_sidekiq_would_lose_is_refused(header, payload, reason):
    with pytest.raises(Unsendable, match=reason):
        sidekiq_job(header, payload)


def test_sidekiq_takes_what_is_near_that():
    job = json.loads(sidekiq_job(f'{{"backtrace": 1000, "a": {"[" * 99}{"]" * 99}}}', r'["\ud83d\ude00", "\\ud83d"]'))
    assert job["args"] == ["😀", r"\ud83d"]
