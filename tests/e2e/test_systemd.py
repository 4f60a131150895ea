"""The manual's unit, as it is written, under a real systemd: the first process of a container."""

import json
import re
from uuid import uuid4

import pytest

from release.version import ROOT
from sinks.quantities import parse_duration
from tests.harness.contained import ContainedJobs
from tests.servers.base import wait_until
from tests.servers.docker import BUILD_S, derived_image

PAGE = (ROOT / "docs/operations/deploy.md").read_text()
(UNIT,) = re.findall(r"```ini\n(# /etc/systemd/system/shop-relay\.service\n.*?)```", PAGE, re.DOTALL)
DOCKERFILE = """
FROM {image}
USER root
RUN apt-get update -qq && apt-get install -qq -y --no-install-recommends systemd
RUN useradd shop && mkdir -p /srv/shop/current/bin && ln -s /opt/relay/bin/relay /srv/shop/current/bin/relay
COPY shop-relay.service idle.target /etc/systemd/system/
# Without these, the unit pulls in no others, which would try to set a machine up.
RUN cd /etc/systemd/system && for unit in sysinit basic network-online; do cp idle.target $unit.target; done \\
 && rm -rf /etc/systemd/system/*.wants /usr/lib/systemd/system/*.wants
ENV container=docker
"""
# Docker mounts the container's own control group read-only: in the first place with version 1, in the second with 2.
BOOT = """
if [ -d /sys/fs/cgroup/systemd ]; then group=/sys/fs/cgroup/systemd; else group=/sys/fs/cgroup; fi
mount -o remount,bind,rw $group && exec /usr/lib/systemd/systemd --unit=idle.target
"""


def test_the_unit_signals_only_the_relay_and_tells_it_its_time():
    (timeout,) = re.findall(r"^Environment=.*\bOUTBOX_RELAY_STOP_TIMEOUT=(\S+)", UNIT, re.MULTILINE)
    keys = dict(re.findall(r"^(\w+)=(.*)", UNIT, re.MULTILINE))
    assert (keys["KillMode"], float(keys["TimeoutStopSec"])) == ("mixed", parse_duration(timeout))
    assert keys["OOMPolicy"] == "continue"


@pytest.mark.long
@pytest.mark.timeout(BUILD_S)
def test_a_stop_kills_no_job_and_a_rollback_starts(docker, relay_image, outbox):
    files = {"shop-relay.service": UNIT, "idle.target": "[Unit]\nDefaultDependencies=no\n"}
    image = derived_image(docker, "relay-test-systemd", DOCKERFILE.format(image=relay_image), files)
    jobs, name = ContainedJobs(outbox, "plain", "deaf", "program"), f"relay-test-{uuid4().hex[:12]}"
    # A newer version has left a job in a sink that this one lacks.
    sinks = json.loads(outbox.environment["RELAY_SINKS"]) | {"newer": {"type": "memory"}}
    assert outbox.run_relay("apply", "--yes", RELAY_SINKS=json.dumps(sinks)).returncode == 0
    (left,) = outbox.insert(kind="newer", sink="newer")
    (variables := outbox.folder / "shop.env").write_text("".join(f"{k}='{v}'\n" for k, v in outbox.environment.items()))
    options = [*jobs.options, "--volume", f"{variables}:/etc/shop.env:ro", "--network", "host", "--tmpfs", "/run"]
    options += ["--cgroupns", "private", "--cap-add", "SYS_ADMIN", "--no-healthcheck", "--entrypoint", "sh"]

    def systemctl(*arguments):
        return docker("exec", name, "systemctl", *arguments, timeout=180)

    try:
        docker("run", "--detach", "--name", name, *options, image, "-c", BOOT)
        wait_until(lambda: systemctl("is-active", "idle.target"), timeout=60, interval=0.5, what="systemd's start")
        systemctl("start", "systemd-journald", "shop-relay")
        jobs.wait_until_begun()
        systemctl("stop", "--no-block", "shop-relay")
        wait_until(lambda: not outbox.count(table="relays"), what="the relay's stop")
        (jobs.folder / "go").touch()
        systemctl("stop", "shop-relay")
        assert systemctl("show", "--value", "--property=Result", "shop-relay") == "success"
    except BaseException:
        print(docker.run("logs", name), docker.run("exec", name, "journalctl", "--lines=50").stdout)
        raise
    finally:
        docker.run("rm", "--force", "--volumes", name)
    assert outbox.sql("delete from relay.outbox where sink = 'newer' returning id") == [(left,)]
    assert jobs.noted("done") == ["program"]
    jobs.assert_given_back(cleaned_up=["plain"])
