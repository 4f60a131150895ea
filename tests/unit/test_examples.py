"""Every example is run by a test, and the manual agrees with it."""

import inspect
import re
from importlib import import_module

import pytest

from tests.harness.examples import BLOCK, EXAMPLES, ROOT, files
from tests.harness.markdown import LINK, leads_somewhere, prose

IN_CI = {
    "django-jobs": "e2e.test_django_jobs:test_the_shop_runs_its_jobs_before_and_after_a_restart_of_postgres",
    "fastapi-and-flask": "e2e.test_tutorials:test_a_worker_runs_the_committed_task",
    "fastapi-jobs": "e2e.test_fastapi_jobs:test_the_shop_runs_its_jobs_before_and_after_a_restart_of_postgres",
    "plain-drivers": "e2e.test_write_examples:test_node",
    "python-jobs": "e2e.test_python_jobs:test_the_example_runs_its_job",
}
LONG = {
    "bridge-to-sidekiq": "e2e.test_tutorials:test_sidekiq_runs_the_due_row_of_a_bridged_table",
    "django-celery": "e2e.test_django_page:test_quick_start",
    "events-to-kafka": "e2e.test_tutorials:test_the_topic_gets_the_committed_event",
    "go": "e2e.test_framework_pages:test_go",
    "java": "e2e.test_framework_pages:test_java",
    "jobs-in-compose": "e2e.test_compose:test_a_deployment_and_its_rollback_under_load_kill_no_job",
    "leave-a-table-queue": "e2e.test_afternoon:test_page_can_be_followed",
    "rails-sidekiq": (
        "rails.test_application:test_quick_start_sends_the_committed_mail_with_only_ruby_also_after_a_reset"
    ),
    "table-to-kafka": "e2e.test_tutorials:test_jobs_move_to_kafka_and_a_second_service_replays_them",
    "typescript-drizzle": "e2e.test_framework_pages:test_drizzle",
    "typescript-prisma": "e2e.test_framework_pages:test_prisma",
}


@pytest.mark.parametrize("name", sorted(path.name for path in EXAMPLES.glob("[a-z]*") if path.is_dir()))
def test_a_test_runs_the_example_and_the_manual_lists_it(name):
    assert name in IN_CI | LONG, "write a test that follows its README, and name that test here"
    path, function = (IN_CI | LONG)[name].split(":")
    module = import_module(f"tests.{path}")
    assert f'"{name}"' in inspect.getsource(module)
    marks = [getattr(one, "pytestmark", []) for one in (module, getattr(module, function))]
    names = {mark.name for some in marks for mark in (some if isinstance(some, list) else [some])}
    assert names & {"long", "skip"} == ({"long"} if name in LONG else set())
    assert f"| `{name}` |" in (ROOT / "docs/start/examples.md").read_text()


def test_the_links_of_the_readmes_lead_somewhere():
    readmes = [EXAMPLES / file for file in files(EXAMPLES) if file.endswith(".md")]
    links = [(readme, link) for readme in readmes for link in LINK.findall(prose(readme))]
    assert links
    assert [one for one in links if not leads_somewhere(*one)] == []


def test_a_block_that_names_a_file_is_an_excerpt_of_it():
    blocks = [text for page in ROOT.glob("docs/**/*.md") for _, text in BLOCK.findall(page.read_text())]
    excerpts = [found.groups() for text in blocks if (found := re.match(r"\S+ (examples/\S+\.\w+)\n(.*)", text, re.S))]
    assert excerpts
    for path, excerpt in excerpts:
        source = " ".join((ROOT / path).read_text().split())
        assert [part for part in excerpt.split("\n\n") if " ".join(part.split()) not in source] == [], path
