"""The ends of what pyproject.toml allows: the lowest version of each dependency, and every version of Python."""

from __future__ import annotations

import json
import subprocess

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name
from packaging.version import Version

from tests.harness.installations import EXTRAS, PYPROJECT, ROOT, UV, Installation
from tests.servers import rabbitmq
from tests.servers.pythons import PYTHON_VERSIONS, find_python

pytestmark = [pytest.mark.long, pytest.mark.timeout(3600)]

PYTHONS = [
    line.rpartition(" ")[2] for line in PYPROJECT["project"]["classifiers"] if line.startswith("Programming Language")
]
NEWEST = max(PYTHON_VERSIONS, key=Version)
TOGETHER = [extra for extra in EXTRAS if extra != "bullmq"]
"""The extra bullmq rules out the lowest redis, and the dev group's pgqueuer, so it has an environment of its own."""
EVERYTHING = f"{ROOT}[{','.join(TOGETHER)}]"
PLUG_IN = ROOT / "tests" / "sinks_plugin"
TOOLS = {
    "celery",
    "cloudevents",
    "cryptography",
    "hatchling",
    "hypothesis",
    "psutil",
    "py-rattler",
    "pytest",
    "pytest-timeout",
    "requests",
    "standardwebhooks",
    "testcontainers",
    "uv",
}
"""What the tests below need of the dev group."""

NEED_BULLMQ = [
    "tests/unit/redis/test_bullmq_options.py",
    "tests/unit/config/test_ordering.py::test_other_sinks_are_unordered[bullmq]",
    "tests/unit/config/test_registry.py::test_every_sink_of_this_package_loads",
    "tests/unit/config/test_value_sources.py::test_every_setting_through_every_source[sinks]",
    "tests/unit/config/test_value_sources.py::test_a_redis_destination_includes_the_address_in_client",
]
"""Tests in the folders of other extras that run only in the environment of bullmq."""

ANSWERS = "tests/integration/adopt/bridge/test_answers.py"
CONSUMING = "tests/contract/test_consuming_contract.py::test_only_failures_reach_the_outbox_and_end_as_they_would_there"

TESTS = {
    "relay": [
        "tests/unit/commands",
        "tests/unit/config",
        f"{ANSWERS}::test_a_repetition_changes_an_answer_and_keeps_the_rest_of_the_file",
        f"{ANSWERS}::test_a_hand_written_file_keeps_its_variables_and_the_comments_of_a_subtable",
        "tests/integration/telemetry/test_http.py",
        "tests/integration/telemetry/test_logs.py",
        "tests/integration/process/test_delivery.py",
        "tests/integration/process/test_database.py",
        "tests/integration/process/test_wakeups.py",
        "tests/e2e/test_cli_status.py",
        "tests/e2e/test_cli_terminal.py",
        "tests/contract/test_local_contract.py",
    ],
    "redis": [
        "tests/unit/redis",
        f"{CONSUMING}[redis]",
        "tests/contract/test_contract.py",
        "tests/contract/test_redis_cluster_contract.py",
        "tests/integration/redis/test_connection.py",
        "tests/integration/redis/test_sentinel.py",
    ],
    "kafka": [
        "tests/unit/kafka",
        f"{CONSUMING}[kafka]",
        "tests/contract/test_kafka_contract.py",
        "tests/integration/kafka/test_exactly_once.py",
        "tests/integration/kafka/test_records.py",
        "tests/integration/doctor/test_kafka.py",
    ],
    "schema-registry": [
        "tests/unit/kafka/test_codecs.py",
        "tests/unit/kafka/test_event_types.py",
        "tests/integration/kafka/test_schema_registry.py",
    ],
    "aws-iam": ["tests/integration/test_rds_iam.py", "tests/integration/kafka/test_msk_iam.py"],
    "rabbitmq": ["tests/contract/test_rabbitmq_contract.py", "tests/integration/pipelined/test_rabbitmq.py"],
    "nats": ["tests/contract/test_nats_contract.py", "tests/integration/pipelined/test_nats.py"],
    "sqs": [
        "tests/unit/sqs",
        f"{CONSUMING}[sqs]",
        "tests/contract/test_sqs_contract.py",
        "tests/integration/doctor/test_sqs.py",
    ],
    "http": ["tests/unit/http", "tests/contract/test_http_contract.py", "tests/integration/http"],
    "sns": ["tests/unit/sinks/test_sns_options.py", "tests/integration/sns"],
    "s3": ["tests/integration/large_payloads/test_storage.py"],
    "bullmq": ["tests/contract/test_bullmq_contract.py", "tests/integration/redis/test_bullmq.py", *NEED_BULLMQ],
    "delayed-job": ["tests/unit/adopt", "tests/contract/adopt/test_delayed_job.py"],
    "dashboard": [
        "tests/unit/test_dashboard.py",
        "tests/integration/dashboard/test_pages.py",
        "tests/integration/dashboard/test_actions.py",
    ],
    "otel": ["tests/integration/telemetry/test_traces.py"],
    "demo": ["tests/e2e/test_demo.py::test_adds_up_in_the_checkout"],
}
"""The tests that use the libraries of each extra."""

INSTALLED = """
import json, importlib.metadata
print(json.dumps({one.name: one.version for one in importlib.metadata.distributions()}))
"""


def lower_bounds() -> dict[str, Version]:
    """The lowest allowed version of every package that an extra names for this platform."""
    bounds = {}
    for requirement in (Requirement(line) for lines in EXTRAS.values() for line in lines):
        if requirement.name != "outbox-relay" and (requirement.marker is None or requirement.marker.evaluate()):
            [bound] = [part.version for part in requirement.specifier if part.operator == ">="]
            bounds[canonicalize_name(requirement.name)] = Version(bound)
    return bounds


def versions(installation: Installation) -> dict[str, Version]:
    found = json.loads(installation.python("-c", INSTALLED).stdout)
    return {canonicalize_name(name): Version(number) for name, number in found.items()}


def run_tests(installation: Installation, tests: list[str]) -> None:
    """They must pass. Whole files run without their long cases. A path that is gone, or has no tests, fails too."""
    options = ["-q", "--tb=short", "-p", "no:cacheprovider"]
    options += [] if all("::" in test for test in tests) else ["-m", "not long"]
    options += [f"--deselect={test}" for test in NEED_BULLMQ if test not in tests]
    installation.run(
        "python", ["-m", "pytest", *options, *tests], cwd=ROOT, check=True, AWS_EC2_METADATA_DISABLED="true"
    )


def install_lowest(folder, extras):
    """An environment with these extras at their lower bounds, and the tools of the tests."""
    installation = Installation(folder / "venv")
    installation.install("--resolution", "lowest-direct", "--editable", f"{ROOT}[{','.join(extras)}]")
    # Overrides, not constraints: what a tool of the tests asks for must not lift a library, nor lower the tool.
    pins = folder / "pins.txt"
    there = versions(installation)
    pins.write_text("".join(f"{name}=={there[name]}\n" for name in there if name != "outbox-relay"))
    tools = [line for line in PYPROJECT["dependency-groups"]["dev"] if Requirement(line).name in TOOLS]
    installation.install("--overrides", pins, "--editable", PLUG_IN, *tools)
    return installation


@pytest.fixture(scope="module")
def lowest(tmp_path_factory):
    return install_lowest(tmp_path_factory.mktemp("lowest"), TOGETHER)


def test_the_lower_bounds_are_what_is_installed(lowest):
    """A bound that is no release, or that another dependency rules out, would never be tested."""
    bounds, there = lower_bounds(), versions(lowest)
    del bounds["bullmq"]
    assert {name: there[name] for name in bounds} == bounds


@pytest.mark.parametrize("extra", TOGETHER)
def test_an_extra_works_at_its_lower_bounds(lowest, extra):
    run_tests(lowest, TESTS[extra])


def test_the_oldest_rabbitmq_works(lowest):
    options = ["-m", "pytest", "-q", "--tb=short", "--capture=no", "-p", "no:cacheprovider", *TESTS["rabbitmq"]]
    done = lowest.run("python", options, cwd=ROOT, check=True, RELAY_TEST_RABBITMQ_VERSION=rabbitmq.OLDEST)
    assert f'RabbitMQ "{rabbitmq.OLDEST}"' in done.stdout


def test_bullmq_works_at_its_lower_bound_beside_all_other_extras(tmp_path):
    installation = install_lowest(tmp_path, EXTRAS)
    assert versions(installation)["bullmq"] == lower_bounds()["bullmq"]
    run_tests(installation, TESTS["bullmq"])


@pytest.mark.parametrize("version", PYTHONS)
def test_all_extras_and_the_dev_group_have_wheels(version):
    """So that nobody needs a compiler."""
    target = ["--python-version", version, "--python-platform", "x86_64-manylinux_2_36", "--only-binary", ":all:"]
    target += ["--no-binary", "nkeys"]  # It has no wheel, but is pure Python.
    for wanted in (["--all-extras"], [*(f"--extra={extra}" for extra in TOGETHER), "--group", "dev"]):
        command = [UV, "pip", "compile", "pyproject.toml", *wanted, *target]
        done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stderr
        assert "\npixeltable-pgserver==" in done.stdout


def test_a_developer_can_work_on_the_newest_python(tmp_path):
    assert max(PYTHONS, key=Version) == NEWEST
    installation = Installation(tmp_path / "venv", find_python(NEWEST))
    installation.install("--editable", EVERYTHING, "--editable", PLUG_IN, "--group", f"{ROOT}/pyproject.toml:dev")
    run_tests(installation, ["tests/unit/config", "tests/contract/test_contract.py", "tests/e2e/test_readme.py"])
