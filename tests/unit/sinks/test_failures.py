"""What the exception of a job becomes: its outcome, its tracebacks, and the calls of hooks."""

import linecache
import subprocess
from contextlib import contextmanager

import pytest

import relay
from relay.claims.outcomes import validate
from sinks import base
from sinks.local import Defer, Message, Reject, Retry, Snooze, TimedOut
from sinks.local.definition import JobBackoff
from sinks.local.handlers import Handler, HandlerMap
from sinks.local.options import LocalOptions
from sinks.local.results import Failures
from sinks.local.tracebacks import describe_error, format_error

SECRET = "4111-secret"


def raised(function, *arguments):
    """The exception of a function, without the frame of its caller."""
    try:
        function(*arguments)
    except Exception as error:  # noqa: BLE001
        return error.with_traceback(error.__traceback__.tb_next)
    raise AssertionError("it has not raised")


def conclude(error, *, reject_on=(), stop_outcome=None):
    """The outcome, and the type of what each hook got."""
    heard = {}
    hooks = {key: lambda error, _, key=key: heard.update({key: type(error)}) for key in ("on_error", "on_dead")}
    options = LocalOptions(handlers={"*": "a:b"}, store_error_text=True)
    failures = Failures(hooks, None, options, HandlerMap({"*": Handler(print, reject_on=reject_on)}))
    return failures.conclude(error, Message.build("kind", {}), stop_outcome).outcome, heard


def look_up():
    return {}[SECRET]


def explicit(request):
    try:
        look_up()
    except KeyError as error:
        raise request from error


def implicit(request):
    try:
        look_up()
    except KeyError:
        raise request  # noqa: B904


def suppressed(request):
    try:
        look_up()
    except KeyError:
        raise request from None


def in_group(request):
    raise ExceptionGroup("tasks", [raised(explicit, request)])


@pytest.mark.parametrize("way", [explicit, implicit, suppressed, in_group])
@pytest.mark.parametrize("request_type", [Retry, Reject, Defer, Snooze])
def test_a_request_keeps_its_cause_and_reports_one_that_it_names(way, request_type):
    outcome, heard = conclude(raised(way, request_type()), reject_on=(Exception,))
    assert heard.get("on_error") is (KeyError if way in (explicit, in_group) else None)
    assert heard.get("on_dead") is (Reject if request_type is Reject else None)
    assert isinstance(outcome, base.Reject) == (request_type is Reject)
    if request_type in (Retry, Reject):
        assert ("in look_up" in outcome.traceback) == (SECRET in outcome.traceback_with_text) == (way is not suppressed)
        assert SECRET not in outcome.traceback + outcome.reason


@pytest.mark.parametrize(
    ("error", "is_fatal"),
    [
        (KeyError(), True),
        (OSError(), False),
        (ExceptionGroup("", [KeyError(), ExceptionGroup("", [IndexError()])]), True),
        (ExceptionGroup("", [KeyError(), OSError()]), False),
    ],
)
def test_reject_on_applies_to_subclasses_and_to_groups_that_have_no_others(error, is_fatal):
    outcome, heard = conclude(error, reject_on=(LookupError,))
    assert (isinstance(outcome, base.Reject), "on_dead" in heard, "on_error" in heard) == (is_fatal, is_fatal, True)


def test_a_timeout_shows_where_the_job_was_although_its_cleanup_has_failed():
    timeout = base.Retry("timed out")
    outcome, heard = conclude(raised(implicit, OSError()), reject_on=(OSError,), stop_outcome=timeout)
    assert (outcome, heard) == (timeout, {"on_error": TimedOut})
    assert "in look_up" in outcome.traceback
    assert conclude(raised(look_up), reject_on=(TimedOut,), stop_outcome=timeout)[0] == base.Reject("timed out")


def test_notes_and_generated_code_may_quote_the_payload(monkeypatch):
    source = f"raise ValueError({SECRET!r})"
    for name in ("<template>", "generated.py"):
        monkeypatch.setitem(linecache.cache, name, (len(source), None, [source], name))
        error = raised(exec, compile(source, name, "exec"), {})
        error.add_note(f"customer {SECRET}")
        assert SECRET not in format_error(error, with_text=False)
        assert format_error(error, with_text=True).count(SECRET) == 2
    assert SECRET not in format_error(raised(compile, f"{SECRET} +", "rule", "eval"), with_text=False)


def ping():
    pong()


def pong():
    ping()


def huge():
    error = ValueError("\0\ud800\x1b[2J\n" * 100_000)
    error.__notes__ = ["n" * 100_000] * 1000
    raise error


def long_chain():
    error = None
    for _ in range(200):
        error, cause = raised(ping), error
        error.__cause__ = cause
    raise error


def wide_group():
    raise ExceptionGroup("x" * 100_000, [raised(huge) for _ in range(50)])


class Unreadable(Exception):
    def __str__(self):
        raise SystemExit


def unreadable():
    raise Unreadable


@pytest.mark.parametrize("function", [ping, huge, long_chain, wide_group, unreadable])
def test_a_traceback_is_short_and_printable(function):
    error = raised(function)
    name = type(error).__name__
    outcome, _ = conclude(error)
    for text in (outcome.traceback, outcome.traceback_with_text):
        assert len(text) < base.LONGEST_TRACEBACK
        assert text.replace("\n", "").isprintable()
        assert f"in {function.__name__}\n" in text
        assert name in text


def test_the_tracebacks_of_another_sink_are_made_storable():
    (outcome,) = validate([base.Reject("no", traceback="a\0\ud800\n" * 10_000, traceback_with_text="")])
    assert (outcome.traceback, outcome.traceback_with_text) == ("a  \n" * 2000, None)


@contextmanager
def atomic():
    yield


@atomic()
def decorated():
    subprocess.check_call([])


def calls_us():
    relay.enqueue(None, "", {})


@pytest.mark.parametrize("function", [decorated, calls_us])
def test_the_location_and_the_first_frame_are_the_application_s(function):
    error = raised(function)
    line = error.__traceback__.tb_lineno if function is calls_us else error.__traceback__.tb_next.tb_lineno
    assert describe_error(error).endswith(f"/test_failures.py:{line}")
    assert "from" not in describe_error(error)
    text = format_error(error, with_text=False)
    assert text.splitlines()[1] == f'  File "{__file__}", line {line}, in {function.__name__}'
    assert "/relay/write/" not in text


@pytest.mark.parametrize("folder", ["/venv/site-packages", "/app/vendor"])
def test_an_installed_application_is_told_from_its_libraries(folder):
    def function(package, body, folder="/venv/site-packages", **names):
        scope = {"__name__": f"{package}.code", **names}
        exec(compile(f"def call():\n    {body}", f"{folder}/{package}/code.py", "exec"), scope)
        return scope["call"]

    job = function("shop", "inner()", inner=function("requests", "1 / 0"))
    framework = function("django_tasks", "inner()", folder, inner=job)
    assert describe_error(raised(framework)) == "ZeroDivisionError at shop/code.py:2"


def test_a_job_s_backoff_doubles_up_to_its_bound(monkeypatch):
    monkeypatch.setattr("random.random", lambda: 0.5)
    assert [JobBackoff(2, 10).delay_s(attempt) for attempt in (1, 2, 3, 4, 2**31)] == [1, 2, 4, 5, 5]
