"""Versions: each commit has its own, CI demands a release, and every file that repeats one agrees. Also the pins."""

import re
import runpy
import shutil
import sys
import tomllib
from pathlib import Path
from types import SimpleNamespace

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name
from packaging.version import Version

from release import version
from release.bump import bump
from release.copies import COPIES, semver, write_version
from release.is_released import problem
from release.version import ROOT, current, released
from tests.harness.installations import EXTRAS, PYPROJECT, commit_all, git_url
from tests.servers.packages import run_quietly

FILES = sorted({"VERSION", *(name for name, _ in COPIES)})


@pytest.fixture
def tree(tmp_path) -> Path:
    """A folder with the files that a release changes."""
    for name in [*FILES, "sql/upgrades/0001_trunk.sql"]:
        (tmp_path / "tree" / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(ROOT / name, tmp_path / "tree" / name)
    (tmp_path / "tree" / "CHANGELOG.md").write_text("# Changelog\n\n## Unreleased\n\n- A fix.\n")
    return tmp_path / "tree"


def test_the_gem_the_chart_and_the_image_have_the_version_of_the_package(tree):
    write_version(tree, released())
    assert [name for name in FILES if (tree / name).read_text() != (ROOT / name).read_text()] == []


def test_a_release_writes_its_version_everywhere(tree):
    write_version(tree, "1.9.3")
    assert bump(tree, "1.10.0") == "1.10.0"
    texts = "".join((tree / name).read_text() for name in FILES)
    assert (texts.count("1.10.0"), texts.count("1.9.3")) == (len(COPIES) + 1, 0)
    assert re.search(r"\n## 1.10.0 \(schema 1\) - \d{4}-\d\d-\d\d\n", (tree / "CHANGELOG.md").read_text())
    with pytest.raises(ValueError, match="Unreleased"):
        bump(tree)


@pytest.mark.parametrize(
    "version", ["1.9.3", "1.9.2", "0.99.0", "2.0", "v2.0.0", "1.9.3rc1", "2.0.0-rc.1", "2.0.0rc0", "2.01.0"]
)
def test_a_version_must_be_three_numbers_and_higher(tree, version):
    write_version(tree, "1.9.3")
    with pytest.raises(ValueError, match=r"1\.9\.4"):
        bump(tree, version)
    assert released(tree) == "1.9.3"


def test_commits_have_ordered_versions_without_tags(tree, tmp_path):
    def commit(name):
        (tree / name).parent.mkdir(exist_ok=True)
        (tree / name).write_text("changed")
        commit_all(tree)
        return current(tree)

    write_version(tree, "1.4.0")
    assert current(tree) == "1.4.0"
    versions = [commit(name) for name in ("relay/a.py", "tests/a.py", "sql/a.sql", "docs/a.md", "tests/b.py")]
    assert versions == ["1.4.0", "1.4.0", "1.4.1.dev1", "1.4.1.dev2", "1.4.1.dev2"]
    assert bump(tree) == current(tree) == commit("relay/b.py") == "1.4.1"
    run_quietly("git", "clone", "--depth=1", git_url(tree), tmp_path / "shallow")
    assert current(tmp_path / "shallow") == "1.4.1"
    versions += ["1.4.1", commit("relay/c.py")]
    assert sorted(versions, key=Version) == versions


def test_the_candidates_of_a_release_share_one_entry(tree):
    def commit_a_change():
        with (tree / "relay.py").open("a") as file:
            file.write("pass\n")
        commit_all(tree)
        return current(tree)

    write_version(tree, "1.9.3")
    versions = [bump(tree, "2.0.0rc1")]
    commit_all(tree)
    chart = (tree / "deploy/helm/outbox-relay/Chart.yaml").read_text()
    assert 'version: 2.0.0-rc.1\nappVersion: "2.0.0rc1"\n' in chart
    assert problem(tree) is None
    with pytest.raises(ValueError, match="shipped file"):
        bump(tree)
    versions += [commit_a_change(), bump(tree), bump(tree, "2.0.0rc10"), bump(tree, "2.0.0")]
    assert versions == ["2.0.0rc1", "2.0.0rc2.dev1", "2.0.0rc2", "2.0.0rc10", "2.0.0"] == sorted(versions, key=Version)
    assert re.findall(r"(?m)^## (\S+)", (tree / "CHANGELOG.md").read_text()) == ["2.0.0"]


def test_a_candidate_gets_no_second_entry(tree):
    write_version(tree, "2.0.0rc1")
    with pytest.raises(ValueError, match="rewrite"):
        bump(tree, "2.0.0rc2")


def test_a_build_stops_on_a_python_that_is_too_old(monkeypatch):
    source = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["hatch"]["version"]
    namespace = runpy.run_path(ROOT / source["path"])
    assert eval(source["expression"], namespace) == current()
    monkeypatch.setattr(sys, "version_info", (3, 11, 2))
    with pytest.raises(SystemExit, match="needs Python 3"):
        eval(source["expression"], namespace)


def test_helm_gets_semantic_versions():
    versions = ["1.4.0", "1.4.1.dev3", "2.0.0rc1", "2.0.0rc2.dev3"]
    assert [semver(one) for one in versions] == ["1.4.0", "1.4.1-dev.3", "2.0.0-rc.1", "2.0.0-rc.2-dev.3"]


@pytest.mark.parametrize("changed", ["schema.sql", "functions/write.sql"])
def test_a_changed_schema_needs_an_upgrade(tree, changed):
    write_version(tree, "1.9.3")
    bump(tree, "2.0.0rc1")
    commit_all(tree)
    (tree / "sql" / "functions").mkdir()
    (tree / "sql" / changed).touch()
    commit_all(tree)
    with pytest.raises(ValueError, match="sql/upgrades"):
        bump(tree)
    (tree / "sql" / "upgrades" / "0002_functions.sql").touch()
    assert bump(tree) == "2.0.0rc2"


def test_ci_demands_a_release_after_a_shipped_file_has_changed(tree):
    write_version(tree, "1.9.3")
    commit_all(tree)
    assert "CHANGELOG.md begins with" in problem(tree)
    bump(tree)
    commit_all(tree)
    assert problem(tree) is None
    (tree / "sql" / "new.sql").touch()
    commit_all(tree)
    assert "make release" in problem(tree)


def test_a_copy_in_another_repository_does_not_count_its_commits(tree):
    for name in ("one", "two"):
        (tree / name).touch()
        commit_all(tree.parent)
    assert current(tree) == released()


@pytest.mark.parametrize("name", ["dev", "image"])
def test_the_constraints_pin_what_is_installed_and_name_no_index(name):
    lines = [line for line in (ROOT / "constraints" / f"{name}.txt").read_text().splitlines() if line[0] != "#"]
    assert all(re.fullmatch(r"[\w.-]+==[\w.]+( ; [^/]+)?", line) for line in lines)
    pins = [(pin.name, next(iter(pin.specifier)).version) for pin in map(Requirement, lines)]
    wanted = [line for extra, lines in EXTRAS.items() if name == "dev" or extra != "demo" for line in lines]
    wanted += PYPROJECT["build-system"]["requires"] + (PYPROJECT["dependency-groups"]["dev"] if name == "dev" else [])
    for one in map(Requirement, wanted):
        pinned = [version for package, version in pins if package == canonicalize_name(one.name)]
        assert one.name == "outbox-relay" or any(version in one.specifier for version in pinned), (
            f"{one} has no pin: run `make constraints`"
        )


def test_a_build_on_an_old_python_stops_at_once(monkeypatch):
    assert version.of_build() == version.current()
    with monkeypatch.context() as patch:
        patch.setattr(version, "sys", SimpleNamespace(version_info=(3, 13, 9), version="3.13.9 (main)"))
        with pytest.raises(SystemExit, match=r"3\.14 .* 3\.13\.9"):
            version.of_build()
