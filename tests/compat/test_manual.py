"""The pages and sections that a release names still lead somewhere in today's `relay docs`."""

import re
import subprocess
from collections import Counter
from functools import cache

import pytest

from relay.commands import docs
from relay.errors import UsageError
from tests.compat.releases import COMMITS, ROOT

SHIPPED = ("relay", "sinks", "sql", "clients", "deploy", "docker", "docker-compose.yml", "Dockerfile")
REFERENCE = re.compile(r"(?:(?<![\w/])docs/|relay docs )([\w/-]++(?:\.md)?+(?:#[\w-]+)?+)(?![#{])")
"""A literal reference. Those that the doctor builds from a code are left to `findings`."""

pytestmark = pytest.mark.parametrize("commit", COMMITS.values())


@pytest.fixture(autouse=True)
def manual_read_once(monkeypatch):
    sections = docs.sections
    monkeypatch.setattr(docs, "read_pages", cache(docs.read_pages))
    monkeypatch.setattr(docs, "sections", cache(lambda text: list(sections(text))))


def git(*arguments):
    done = subprocess.run(["git", "-C", ROOT, *arguments], capture_output=True, text=True, check=False)
    assert not done.stderr  # The exit code of `git grep` is 1 if nothing matches.
    return done.stdout


def heading(reference):
    """The first line that `relay docs` prints, or None."""
    try:
        return docs.find_text(reference).partition("\n")[0]
    except UsageError:
        return None


def findings(commit):
    """The page and the code of each of the doctor's findings. Each release's own tests held these to its `Kind`s."""
    files = git("ls-tree", "-r", "--name-only", commit, "docs/doctor")
    yield from re.findall(r"(docs/doctor/\w+/(\w+)\.md)", files)
    headings = git("grep", "-E", "^## [a-z_]+$", commit, "--", "docs/reference/doctor")
    yield from ((f"{path}#{code}", code) for path, code in re.findall(r":(.+):## (\w+)", headings))


def test_what_shipped_files_name_leads_somewhere(commit):
    named = set(REFERENCE.findall(git("grep", "-hI", "docs", commit, "--", *SHIPPED))) - {"doctor/AREA/CODE.md"}
    assert named or commit == COMMITS[2]
    assert sorted(reference for reference in named if not heading(reference)) == []


def test_each_finding_and_alert_leads_to_its_own_section(commit):
    rules = git("grep", "-hE", "alert:|runbook:", commit, "--", "relay/*alerts.yml")
    alerts = [(page, name) for name, page in re.findall(r"alert: (\w+)\n.* (\S+)", rules)]
    codes = list(findings(commit))
    assert (alerts and codes) or commit == COMMITS[2]
    assert [name for page, name in alerts + codes if not heading(page) == heading(name) == f"## {name}"] == []


def test_each_listed_page_leads_somewhere_also_by_its_last_part(commit):
    files = git("ls-tree", "-r", "--name-only", commit)
    had_command = "relay/commands/docs.py" in files
    pages = re.findall(r"^docs/(.+)\.md$", files, re.MULTILINE) if had_command else []
    assert pages or commit in (COMMITS[2], COMMITS[20], COMMITS[21])
    assert [page for page in pages if not heading(page)] == []
    last = {page: page.rpartition("/")[2] for page in pages}
    # Later releases have two pages about BullMQ, so `relay docs bullmq` has since asked which one is meant.
    uses = Counter([*last.values(), "bullmq"])
    assert [part for page, part in last.items() if uses[part] == 1 and heading(part) != heading(page)] == []
