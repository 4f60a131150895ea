"""The lists of the tiers, and what keeps the core tier open to every user."""

import os

import pytest

from tests.harness import needs, tiers
from tests.servers.debian import debian_root
from tests.servers.packages import apt_install


def test_every_listed_path_exists():
    listed = [
        *tiers.PATHS_BY_MARKER["core"],
        *tiers.PROMISES,
        *(path for paths in tiers.LONG_PARTS.values() for path in paths),
    ]
    assert [path for path in listed if not (tiers.TESTS / path).exists()] == []


def test_every_listed_test_exists():
    for file, name, *_ in (prefix.split("::") for prefix in tiers.CORE if "::" in prefix):
        assert f" {name}(" in (tiers.TESTS / file).read_text()


@pytest.mark.parametrize(
    "fetch", [lambda: debian_root("bookworm", "nginx"), lambda: apt_install("dpkg")], ids=["unpacked", "installed"]
)
def test_the_core_tier_gets_no_debian_package_even_as_root(fetch):
    with pytest.raises(AssertionError, match=r"tests/harness/downloads\.py"):
        fetch()


def test_the_system_tier_names_all_that_it_lacks(monkeypatch, capsys):
    monkeypatch.setattr(os, "geteuid", lambda: 1000)
    monkeypatch.setenv("PATH", "")
    with pytest.raises(SystemExit, match="make test"):
        needs.main()
    lacking = "".join(line for line in capsys.readouterr().out.splitlines() if "LACKING" in line)
    assert "root" in lacking
    assert "--unshallow" in lacking
