"""What the checks of jobs find in a configuration and in the application's source, which they must not run."""

import pytest

from relay.config.load import load, load_base
from relay.errors import ConfigError
from relay.python_jobs.job_checks import check_runs_once, examine_jobs
from sinks.local.options import LocalOptions
from sinks.local.source import UNKNOWN, find_job
from tests.harness.facts import Facts

ENV = {"RELAY_DATABASE_URL": "postgresql://"}
HEAD = "raise SystemExit('imported')\nfrom relay.jobs import job\n"
JOBS = "@job\ndef mail(to): ...\n@job\ndef report(): ..."
STARTER = '[sinks.jobs]\ntype = "local"\njobs = ["app.jobs"]\n'
STREAM = '[sinks.stream]\ntype = "redis-stream"\nurl = "redis://localhost"\n'


def route(kind, sink, share=(0, 100)):
    return f'[[routes]]\nkind = "{kind}"\nsink = "{sink}"\nshare = {list(share)}\n'


def local(name, *keys):
    return "\n".join([f"[sinks.{name}]", 'type = "local"', *keys, ""])


def consumer(name, keys="", functions='jobs = "app.jobs"'):
    return local(name, functions, f'consume = {{ sink = "stream"{keys} }}')


ALL = route("*", "jobs")


@pytest.fixture
def write(tmp_path, monkeypatch):
    def write(configuration="", jobs=JOBS, **modules):
        (tmp_path / "app").mkdir()
        for name, source in {"__init__": "", "jobs": jobs, **modules}.items():
            (tmp_path / f"app/{name}.py").write_text(HEAD + source)
        (tmp_path / "relay.toml").write_text(configuration)

    monkeypatch.chdir(tmp_path)
    return write


def codes():
    return [finding.kind.code for finding in examine_jobs(load_base(None, ENV))]


@pytest.mark.parametrize(
    "configuration",
    [
        STARTER + local("slow") + ALL + route("report", "slow"),
        STARTER + local("slow", 'jobs = "app.jobs"') + ALL + route("rep*", "slow"),
        STARTER + local("slow", 'jobs = "app.again"') + ALL + route("report", "slow"),
        STARTER + local("slow", 'handlers.report = "app.again:report"') + ALL + route("report", "slow"),
        STARTER + local("slow") + route("*", "jobs", (0, 60)) + route("*", "slow", (50, 100)),
        STARTER + STREAM + consumer("a") + ALL + route("report", "stream"),
        STREAM + consumer("jobs") + ALL + route("report", "stream"),
        STREAM + consumer("a") + consumer("b") + route("*", "stream"),
        STREAM + consumer("a") + consumer("b", ', kinds = "re*", destinations = "stream"'),
        local("a", 'handlers."order.*" = "app.h:f"')
        + local("b", 'handlers."*.paid" = "app.h:f"')
        + route("*", "a")
        + route("*", "b"),
    ],
)
def test_one_function_that_gets_a_message_twice_is_a_problem(write, configuration):
    write(configuration, again="from .jobs import report")
    assert codes() == ["job_runs_twice"]
    settings = load(None, ENV)
    with pytest.raises(ConfigError):
        check_runs_once(settings)


def test_a_module_without_source_that_may_run_a_job_twice_is_not_refused(write):
    write(local("a", 'jobs = "elsewhere"') + local("b") + route("*", "a") + route("report", "b"))
    assert codes() == ["job_runs_twice"]
    check_runs_once(load(None, ENV))


@pytest.mark.parametrize(
    "configuration",
    [
        STARTER + local("slow") + ALL + route("mail", "jobs"),
        STARTER + local("slow", 'runs_twice = "rep*"') + ALL + route("report", "slow"),
        STARTER + local("slow") + route("mail", "jobs") + route("report", "slow"),
        STARTER + local("slow") + route("*", "jobs", (0, 50)) + route("*", "slow", (50, 100)),
        STARTER + local("audit", 'handlers."*" = "app.h:audit"') + ALL + route("*", "audit"),
        STARTER + STREAM + ALL + route("*", "stream"),
        STREAM + consumer("jobs") + ALL,
        STREAM + consumer("jobs") + route("*", "jobs", (0, 50)) + route("*", "stream", (50, 100)),
        STREAM + consumer("a", ', kinds = "mail"') + consumer("b", ', kinds = "report"') + route("*", "stream"),
        STREAM + consumer("a") + consumer("b", ', destinations = "other"') + route("*", "stream"),
        STREAM + consumer("a") + consumer("b", functions='handlers."*" = "app.h:audit"') + route("*", "stream"),
        local("jobs", 'jobs = "elsewhere"') + ALL,
    ],
)
def test_a_fan_out_to_other_functions_and_a_split_are_fine(write, configuration):
    write(configuration)
    assert codes() == []


UNORDERED = 'order = "none"\n'
KEYED = '@job(key="a")\ndef mail(): ...'
QUEUED = 'SLOW = "slow"\n@job(queue=SLOW)\ndef mail(): ...'
USING = {"views": "import app\napp.jobs.mail.using(key=str(1)).delay()"}


@pytest.mark.parametrize(
    ("configuration", "modules", "expected"),
    [
        (STARTER + ALL, {"jobs": QUEUED}, ["job_queue_missing"]),
        (STARTER + local("slow"), {"jobs": QUEUED}, []),
        (STARTER + STREAM.replace("sinks.stream", "sinks.slow"), {"jobs": QUEUED}, ["job_queue_missing"]),
        (STARTER + local("slow", 'jobs = "app.b"'), {"jobs": QUEUED, "b": ""}, ["job_queue_missing"]),
        (STARTER + UNORDERED + ALL, {"jobs": KEYED}, ["job_key_unordered"]),
        (STARTER + UNORDERED + ALL, USING, ["job_key_unordered"]),
        (STREAM + UNORDERED + consumer("a") + route("*", "stream"), {"jobs": KEYED}, ["job_key_unordered"]),
        (STREAM + consumer("a") + route("*", "stream"), {"jobs": KEYED}, []),
        (STARTER + ALL, {"jobs": KEYED}, []),
        (STARTER + 'fair_by = "{key}"\n' + ALL, USING, []),
        (STARTER + 'order = "key"\n' + local("slow") + ALL, {"jobs": QUEUED, **USING}, []),
        (STARTER + route("mail", "jobs"), {}, ["job_not_run"]),
        (STARTER, {"jobs": "@job\ndef mail(): ..."}, ["job_not_run"]),
        (local("a", 'handlers.mail = "app.h:f"'), {}, ["job_not_run"]),
        (STARTER + ALL, {"billing": "@job\ndef charge(): ..."}, ["job_not_run"]),
        (STARTER + local("slow") + ALL, {"billing": '@job(queue="slow")\ndef charge(): ...'}, ["job_queue_missing"]),
        (STARTER + ALL, {"test_billing": "@job\ndef charge(): ..."}, []),
        (STARTER + 'handlers.mail = "app.h:f"\n' + ALL, {}, ["job_not_run"]),
        (STARTER + 'send_timeout = "1h"\nlease = "2h"\n' + ALL, {}, ["job_option_ignored"]),
        (STARTER + "concurrency = 9\nbatch_messages = 2\n" + ALL, {}, ["job_option_ignored"]),
        (
            STREAM + consumer("a") + route("*", "stream"),
            {"jobs": '@job(priority="high")\ndef mail(): ...'},
            ["job_option_ignored"],
        ),
    ],
)
def test_an_option_that_would_do_nothing_is_named(write, configuration, modules, expected):
    write(configuration, **modules)
    assert codes() == expected


@pytest.mark.parametrize(
    ("source", "expected"),
    [
        ("@job\ndef mail(a, b=1, *, c, d=2): ...", ("a", "c")),
        ("import relay.jobs as r\nif True:\n  @r.job(kind='mail')\n  async def other(a): ...", ("a",)),
        ("from app.more import *", ("z",)),
        ("from .more import mail as other", ("z",)),
        ("import os\n@job\ndef other(): ...", None),
        ("@job(kind=compute())\ndef other(): ...", UNKNOWN),
        ("mail = job(print)", UNKNOWN),
        ("from app.own import task\n@task\ndef mail(): ...", UNKNOWN),
        ("from not_installed_here import mail", UNKNOWN),
        ("def (", UNKNOWN),
    ],
)
def test_the_source_gives_a_job_or_admits_that_it_cannot_tell(write, source, expected):
    write(jobs=source, more="from .jobs import *\n@job\ndef mail(z): ...", own="def task(f):\n  return job(f)")
    found = find_job(LocalOptions(jobs=("app.jobs",)), "mail")
    assert getattr(found, "required", found) == expected


def test_a_folder_that_is_gone_stops_no_command(write, tmp_path, monkeypatch):
    write(STARTER)
    settings = load_base(None, ENV)
    (tmp_path / "gone").mkdir()
    monkeypatch.chdir(tmp_path / "gone")
    (tmp_path / "gone").rmdir()
    assert [finding.kind.code for finding in examine_jobs(settings)] == ["not_checked"]


def test_a_queue_takes_the_application_and_its_keys_but_not_the_load(write):
    keys = (
        'concurrency = 9\nrate = "5/s"\norder = "key"\nexecutor = "process"\njobs_per_process = 5\non_start = "a:b"\n'
    )
    write(STARTER + keys + local("slow") + local("threads", 'executor = "thread"'))
    slow, threads = (load(None, ENV).sinks[name] for name in ("slow", "threads"))
    assert (slow.options.jobs, slow.options.on_start, slow.options.jobs_per_process) == (("app.jobs",), "a:b", 5)
    assert (slow.ordered, slow.options.concurrency, slow.rate, threads.options.jobs_per_process) == (
        True,
        1,
        None,
        None,
    )


def test_a_queue_has_the_modules_of_several_sinks_unless_their_hooks_differ(write):
    write(STARTER + 'on_start = "a:b"\ntimeout = 5\n' + local("more", 'jobs = "app.more"') + local("slow"))
    options = load(None, ENV).sinks["slow"].options
    assert (options.jobs, options.on_start, options.timeout) == (("app.jobs", "app.more"), "a:b", 600)
    with pytest.raises(ConfigError) as refused:
        load(None, ENV | {"RELAY_SINKS__MORE__ON_START": "c:d"})
    assert refused.value.problems == [Facts("sinks.slow.handlers")]
