"""The files of `make dist`, used outside the checkout."""

import shutil
import subprocess

import pytest
import yaml

from release.dist import build
from release.version import ROOT, current
from tests.harness.installations import Installation
from tests.harness.sidekiq_app import SIDEKIQ, enqueue, runs
from tests.kubernetes.helm import EVERYTHING, Helm
from tests.servers.base import wait_until
from tests.servers.packages import apt_install
from tests.servers.rails import NEWEST

pytestmark = [pytest.mark.long, pytest.mark.timeout(600)]


@pytest.fixture(scope="module")
def dist(tmp_path_factory):
    """The files, by their last suffix."""
    if not shutil.which("gem"):
        apt_install("ruby")
    return {file.suffix: file for file in build(ROOT, tmp_path_factory.mktemp("dist"))}


def test_the_checksums_fit_and_a_second_build_has_the_same(dist, tmp_path):
    assert dist.keys() == {".whl", ".gz", ".gem", ".tgz", ".sql", ""}
    checked = subprocess.run(["sha256sum", "--check", dist[""]], cwd=dist[""].parent, capture_output=True, check=True)
    assert checked.stdout.count(b": OK\n") == 5
    build(ROOT, tmp_path)
    assert (tmp_path / "SHA256SUMS").read_text() == dist[""].read_text()


def test_helm_takes_the_chart_and_it_runs_the_image_of_its_version(dist):
    helm = Helm()
    helm("lint", "--strict", str(dist[".tgz"]), values=EVERYTHING)
    assert yaml.safe_load(helm("show", "chart", str(dist[".tgz"])))["appVersion"] == current()
    rendered = helm("template", str(dist[".tgz"]), values=EVERYTHING | {"image": {"repository": "ours"}})
    assert f'image: "ours:{current()}"' in rendered


@pytest.mark.parametrize("ruby", [NEWEST], indirect=True)
def test_with_the_wheel_and_the_gem_a_rails_job_reaches_sidekiq(dist, gem, tmp_path):
    installation = Installation(tmp_path / "venv")
    installation.install(f"{dist['.whl']}[redis]")
    assert installation.run("relay", ["--version"]).stdout == f"relay {current()}\n"

    shutil.rmtree(gem.folder / "lib")
    shutil.copy(dist[".gem"], gem.folder)
    gem(f"gem install --local --no-document {dist['.gem'].name}")
    assert gem("ruby -r logger -r outbox_relay -e 'puts OutboxRelay::VERSION'").split()[-1] == current()

    (tmp_path / "relay.toml").write_text(f'[sinks.sidekiq]\ntype = "sidekiq"\nurl = "{gem.env["REDIS_URL"]}"\n')
    options = {"cwd": tmp_path, "check": True, "RELAY_DATABASE_URL": gem.env["PRIMARY_URL"]}
    installation.run("relay", ["apply"], **options)
    enqueue(gem, "run")
    installation.run("relay", ["run", "--drain"], **options)
    with gem.sidekiq(SIDEKIQ):
        wait_until(lambda: {"ShipJob", "OrderMailer", "PlainWorker"} <= {name for name, _ in runs(gem)})
