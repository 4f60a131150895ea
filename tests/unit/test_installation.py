"""Install commands, in error messages and in the docs: none asks an index for this package, which is on none."""

from __future__ import annotations

import json
import re
import shlex
import sys
import tomllib
from importlib.metadata import Distribution, requires
from pathlib import Path

import pytest

from relay.basics import installation
from relay.basics.installation import install_command

ROOT = Path(__file__).parents[2]
PIP = [sys.executable, "-m", "pip", "install"]
IN_A_CHECKOUT = f"{shlex.join(PIP)} '.[sqs]'  # in a checkout of Outbox Relay"
GIT = {"vcs": "git", "commit_id": "0123abc", "requested_revision": "main"}

BY_NAME = re.compile(
    r"""\b(?:pip[3x]?|uvx?|poetry|pdm)\b[^`\n]*?[\s'"]outbox[-_]relay(?![\w-]|(?:\[[^\]]*\])? @)"""
    r"|\boutbox[-_]relay\[[^\]]*\](?! @)"
    r"|pypi\.org/project/outbox"
)


@pytest.fixture
def record(tmp_path, monkeypatch):
    """Gives a function that writes what an installer leaves beside the package."""
    monkeypatch.setattr(installation, "distribution", lambda name: Distribution.at(tmp_path))

    def write(origin, installer="pip", has_pip=True):
        (tmp_path / "INSTALLER").write_text(f"{installer}\n")
        if origin is not None:
            (tmp_path / "direct_url.json").write_text(origin if isinstance(origin, str) else json.dumps(origin))
        monkeypatch.setattr(installation, "find_spec", lambda name: object() if has_pip else None)

    return write


@pytest.mark.parametrize(
    ("url", "shown"),
    [
        ("https://git.example/team/relay.git", "https://git.example/team/relay.git"),
        ("https://me:hush@git.example:8443/relay", "https://git.example:8443/relay"),
        ("https://hush@git.example/relay", "https://git.example/relay"),
        ("https://me:hush@hush@git.example/relay?token=hush#hush", "https://git.example/relay"),
        ("ssh://git@git.example/relay", "ssh://git@git.example/relay"),
        ("ssh://git:hush@[::1]:22/relay", "ssh://git@[::1]:22/relay"),
    ],
)
def test_from_git_it_names_the_commit_and_no_secret(record, url, shown):
    record({"url": url, "vcs_info": GIT})
    assert shlex.split(install_command("sqs")) == [*PIP, f"outbox-relay[sqs] @ git+{shown}@0123abc"]


def test_from_a_folder_of_a_repository(record, tmp_path):
    record({"url": tmp_path.as_uri(), "vcs_info": GIT, "subdirectory": "vendor/relay"})
    expected = f"outbox-relay[sqs] @ git+file://localhost{tmp_path}@0123abc#subdirectory=vendor/relay"
    assert shlex.split(install_command("sqs")) == [*PIP, expected]


@pytest.mark.parametrize(
    ("kind", "options"),
    [({"dir_info": {}}, []), ({"dir_info": {"editable": True}}, ["--editable"]), ({"archive_info": {}}, [])],
)
def test_from_a_path_it_names_the_path(record, tmp_path, kind, options):
    path = tmp_path / "Zoë's $relay"
    path.mkdir()
    record({"url": path.as_uri(), **kind})
    assert shlex.split(install_command("sqs")) == [*PIP, *options, f"{path}[sqs]"]


@pytest.mark.parametrize(
    "origin",
    [
        None,
        "{",
        [],
        {},
        {"url": 5},
        {"url": "https://git.example/relay", "vcs_info": {}},
        {"url": "file:///no/such/checkout", "dir_info": {}},
        {"url": "file:///no/such/checkout", "vcs_info": GIT},
        {"url": "https://files.example/hush/outbox_relay-0.1.0-py3-none-any.whl?signature=hush", "archive_info": {}},
    ],
    ids=str,
)
def test_without_a_usable_origin_it_is_the_command_for_a_checkout(record, origin):
    record(origin)
    assert install_command("sqs") == IN_A_CHECKOUT


@pytest.mark.parametrize(
    ("installer", "beginning"),
    [
        ("uv", ["uv", "pip", "install", "--python", sys.executable]),
        ("pip", ["pip", "--python", sys.executable, "install"]),
    ],
)
def test_an_environment_without_pip_is_filled_from_outside(record, installer, beginning):
    record(None, installer, has_pip=False)
    assert shlex.split(install_command("sqs"), comments=True) == [*beginning, ".[sqs]"]


@pytest.mark.parametrize(
    ("text", "found"),
    [
        ("pip install outbox-relay", True),
        ("python -m pip install --upgrade 'outbox_relay>=0.1'", True),
        ("uv add outbox-relay", True),
        ("the extra `outbox-relay[kafka]`", True),
        ("pip install '.[redis]'", False),
        ('pip install "outbox-relay[redis] @ git+$REPO_URL"', False),
        ("docker build -t outbox-relay .", False),
    ],
)
def test_a_command_by_name_is_recognized(text, found):
    assert bool(BY_NAME.search(text)) is found


def test_no_page_and_no_message_installs_by_name():
    files = [*ROOT.glob("*.md"), ROOT / "Makefile", ROOT / "Dockerfile", *ROOT.glob("docs/**/*.md")]
    files += [
        path for top in ("relay", "sinks") for end in ("py", "toml", "html") for path in ROOT.glob(f"{top}/**/*.{end}")
    ]
    found = [f"{path.relative_to(ROOT)}: {hit}" for path in files for hit in BY_NAME.findall(path.read_text())]
    assert found == []


def test_no_requirement_names_this_package():
    """The extras name each other in pyproject.toml; what installers read is the built metadata."""
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())
    plug_in = tomllib.loads((ROOT / "tests" / "sinks_plugin" / "pyproject.toml").read_text())
    lines = [*requires("outbox-relay"), *project["dependency-groups"]["dev"], *plug_in["project"]["dependencies"]]
    assert "redis" in {re.match(r"[\w-]+", line)[0] for line in lines}
    assert [line for line in lines if line.startswith("outbox")] == []
