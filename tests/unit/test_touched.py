"""Which long parts a change touches."""

import subprocess

import pytest

from tests.harness.tiers import LONG_PARTS
from tests.harness.touched import PARTS_BY_PATH, ROOT, changed_paths, parts_of


def test_every_listed_path_and_part_exists():
    assert [path for path in PARTS_BY_PATH if not (ROOT / path).exists()] == []
    assert {part for parts in PARTS_BY_PATH.values() for part in parts} == set(LONG_PARTS)


@pytest.mark.parametrize(
    ("path", "parts"),
    [
        ("relay/database/pool.py", {"engine", "random", "clusters", "commands"}),
        ("relay/adopt/library.py", {"cutovers"}),
        ("tests/survive/clusters.py", {"clusters"}),
        ("tests/e2e/test_crash.py", {"random"}),
        ("tests/harness/outbox.py", set(LONG_PARTS)),
        ("a/new/folder.py", set(LONG_PARTS)),
        ("CHANGELOG.md", set()),
    ],
)
def test_a_file_touches_the_parts_that_run_it(path, parts):
    assert set(parts_of(path)) == parts


def test_the_change_is_all_since_the_last_release_whether_committed_or_not(tmp_path):
    def git(*arguments):
        settings = ("-c", "user.name=test", "-c", "user.email=test@example.com", "-c", "commit.gpgsign=false")
        subprocess.run(["git", *settings, *arguments], cwd=tmp_path, check=True, capture_output=True)

    def commit(*names):
        for name in names:
            (tmp_path / name).write_text(name)
        git("add", ".")
        git("commit", "-m", "A change")

    git("init")
    commit("older", "edited", "moved")
    commit("VERSION")
    assert changed_paths(root=tmp_path) == []
    git("mv", "moved", "größer")
    commit("committed")
    (tmp_path / "edited").write_text("again")
    (tmp_path / "new file").touch()
    assert changed_paths(root=tmp_path) == ["committed", "edited", "größer", "moved", "new file"]
    assert "VERSION" in changed_paths("HEAD~2", tmp_path)
