"""The warning about a container with too little memory. test_container_image.py has it in a real container."""

from pathlib import Path

import pytest
from structlog.testing import capture_logs

from relay.process.memory import COPIES, IDLE_BYTES, warn_of_small_container
from tests.harness.facts import Facts
from tests.unit.configured import MEMORY, settings

MIB = 2**20
V1_UNLIMITED = 9223372036854771712


def warnings(folder, text=MEMORY, only=(), processes=1, group="0::/", limits=None):
    for name, content in {"proc/self/cgroup": group, **{f"sys/fs/cgroup/{k}": v for k, v in limits.items()}}.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(f"{content}\n")
    with capture_logs() as logs:
        warn_of_small_container(settings(folder, text), only, processes, folder)
    return logs


@pytest.mark.parametrize(
    ("group", "limits"),
    [
        ("0::/", {"memory.max": 256 * MIB}),
        ("0::/system.slice/a:b.service", {"system.slice/a:b.service/memory.max": 256 * MIB}),
        ("0::/pod/relay", {"pod/relay/memory.max": "max", "pod/memory.max": 256 * MIB}),
        ("5:cpu,cpuacct:/\n4:memory:/docker/1f\n0::/", {"memory/memory.limit_in_bytes": 256 * MIB}),
        ("4:memory:/a", {"memory/a/memory.limit_in_bytes": 256 * MIB, "memory/memory.limit_in_bytes": V1_UNLIMITED}),
    ],
    ids=["v2 container", "v2 systemd", "v2 limit of the pod", "v1 container", "v1 host"],
)
def test_the_defaults_do_not_fit_into_256_mib_and_the_advice_does(tmp_path, group, limits):
    (line,) = warnings(tmp_path, group=group, limits=limits)
    assert (line["code"], line["limit"], line["needed"]) == ("memory_too_small", "256.0 MiB", "484.0 MiB")
    assert line["event"] == Facts("message_bytes ... 22MiB")
    assert warnings(tmp_path, MEMORY + 'message_bytes = "22MiB"', group=group, limits=limits) == []


@pytest.mark.parametrize(
    ("group", "limits"),
    [("0::/", {"memory.max": "max"}), ("4:memory:/", {"memory/memory.limit_in_bytes": V1_UNLIMITED}), ("0::/", {})],
)
def test_no_limit_is_no_problem(tmp_path, group, limits):
    assert warnings(tmp_path, group=group, limits=limits) == []


def test_a_system_without_control_groups_is_no_problem(tmp_path):
    with capture_logs() as logs:
        warn_of_small_container(settings(tmp_path, MEMORY), (), 1, tmp_path)
    assert logs == []


@pytest.mark.parametrize(
    ("more", "only", "processes", "needed"),
    [
        ('workers = 8\nbatch_bytes = "16MiB"', (), 1, "1.1 GiB"),
        ("", (), 2, "608.0 MiB"),
        ('[sinks.b]\ntype = "memory"\nworkers = 2', (), 1, "532.0 MiB"),
        ('[sinks.b]\ntype = "memory"\nworkers = 2', ("b",), 1, None),
        ('[adopt.jobs]\nlibrary = "river"\nsink = "orders"', (), 1, None),
        ('[adopt.jobs]\nlibrary = "river"\nsink = "orders"\nmessage_bytes = "100MiB"', (), 1, "724.0 MiB"),
    ],
)
def test_all_that_the_relay_serves_counts(tmp_path, more, only, processes, needed):
    logs = warnings(tmp_path, MEMORY + more, only, processes, limits={"memory.max": 512 * MIB})
    assert [line["needed"] for line in logs] == ([needed] if needed else [])


def test_the_manual_has_the_same_rule():
    page = (Path(__file__).parents[3] / "docs/operations/deploy.md").read_text()
    assert f"processes × ({IDLE_BYTES // MIB} MiB + {COPIES} × batches) + {COPIES} × largest" in page
