"""Which command runs which test. Each test is in one tier: `core`, `promises`, `system` or `long`.

All paths are prefixes, relative to this folder.
"""

from pathlib import Path

import pytest

TESTS = Path(__file__).parents[1]
TIERS = ("core", "system", "promises", "long")


def _files(folder, names):
    return tuple(f"{folder}/test_{name}.py" for name in names.split())


FAST = (
    "unit/",
    "integration/claims/",
    *_files("contract", "contract local_contract"),
    *_files("contract/adopt", "table"),
    *_files("integration/order", "claims stuck_keys"),
    *_files("integration/messages", "cancel expiry"),
    *_files("integration/write", "routing dedupe"),
    *_files("integration/process", "worker delivery"),
    *_files("integration/redis", "fence stream sidekiq"),
    *_files("e2e", "cli_apply cli_dead cli_write"),
)
"""The part of the core tier that `make test-fast` runs, without the tests that are marked `full` or need Java."""
CORE = (
    *FAST,
    *(
        f"integration/{name}/"
        for name in ("consuming", "history", "http", "maintenance", "messages", "order", "process", "sqs", "write")
    ),
    *_files("contract", "consuming_contract http_contract kafka_contract sqs_contract third_party"),
    "contract/promises/",
    *_files("contract/adopt", "delayed_job good_job procrastinate solid_queue"),
    *_files("integration", "plans"),
    *_files("integration/admin", "apply"),
    *_files("integration/adopt/cutover", "head_start rollback verify"),
    *_files("integration/celery", "options outside transactions"),
    *_files("integration/database", "concurrent_steps function_files migrate schema_file"),
    *_files("integration/kafka", "exactly_once order records relay"),
    *_files("integration/redis", "celery cuts unavailable"),
    *_files("faults", "bad_message database_crash dead_claims deaths fence_evidence last_attempt_fenced"),
    *_files("faults", "lease_runs_out order_last_attempt redis_unavailable shutdown"),
    *_files("security", "attacks inventory"),
    *_files("e2e", "cli_adopt cli_cutover cli_keys cli_status python_jobs readme"),
)
"""The tests of `make test`, without those that are marked `system` or `long`. Any user can run them."""
PROMISES = (
    *_files("e2e", "broker_restarts crash model"),
    *_files("faults", "consumer_crashes order_two_workers"),
    *_files("survive", "postgres_standby_away"),
)
"""The tests of `make test-promises`, without those that are marked `long`. Each runs several relays under faults."""
ENGINE = (
    *PROMISES,
    "faults/",
    *(f"unit/{name}/" for name in ("claims", "envelopes", "maintenance", "process", "sinks")),
    *(
        f"integration/{name}/"
        for name in ("claims", "consuming", "history", "maintenance", "messages", "order", "process", "rate_limits")
    ),
    *_files("integration/django", "connections"),
    *_files("integration/kafka", "exactly_once"),
    *_files("integration/redis", "fence"),
    *_files("integration/write", "dedupe"),
    *_files("contract", "contract consuming_contract local_contract"),
    "contract/entries/",
    "contract/promises/",
    *_files("integration", "plans"),
    *_files("e2e", "changed_process jobs local python_jobs running_jobs"),
)
"""The tests of `make test-engine`, without those that are marked `long`: the engine, jobs and consumers."""
PATHS_BY_MARKER = {"fast": FAST, "core": CORE, "promises": PROMISES, "engine": ENGINE}
JAVA_FIXTURES = {"kafka", "elasticmq"}

LONG_PARTS = {
    "releases": ("compat/",),
    "packages": (
        *_files("e2e", "compose container_image containers demo install systemd versions"),
        "kubernetes/",
        "unit/",
    ),
    "frameworks": ("rails/", "integration/celery/", "integration/django/", "integration/versions/"),
    "cutovers": ("drill/", "contract/adopt/", "contract/entries/", "integration/adopt/"),
    "clusters": ("survive/",),
    "random": _files("e2e", "crash fuzz model planted_bugs soak"),
    "commands": ("e2e/",),
    "engine": ("",),
}
"""The parts of the long tier. A test belongs to the first that matches, so the last has all the rest."""


def tier_of(item):
    return next(tier for tier in TIERS[::-1] if item.get_closest_marker(tier))


def pytest_addoption(parser):
    parser.addoption("--part", choices=LONG_PARTS, help="run only this part of the long tier")


def pytest_ignore_collect(collection_path, config):
    """Import only the files that `-m` can select. Each test process would otherwise spend seconds on the others."""
    paths = PATHS_BY_MARKER.get(config.getoption("markexpr").partition(" and not ")[0])
    if paths and collection_path.match("test_*.py") and collection_path.is_relative_to(TESTS):
        return None if collection_path.relative_to(TESTS).as_posix().startswith(paths) else True
    return None


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(config, items):
    """Mark every test with its folder and its tier, and apply `--part`."""
    begun = set()
    for item in items:
        if item.get_closest_marker("one_case") and not item.get_closest_marker("long"):
            function = item.nodeid.partition("[")[0]
            if function in begun:
                item.add_marker("long")
            begun.add(function)
        for marker in _markers(item):
            item.add_marker(marker)
    if part := config.getoption("--part"):
        config.hook.pytest_deselected(items=[item for item in items if _long_part(item) != part])
        items[:] = [item for item in items if _long_part(item) == part]


def _markers(item):
    path, marked = _path(item), {mark.name for mark in item.iter_markers()}
    yield path.partition("/")[0]
    if "long" in marked:
        return
    if path.startswith(ENGINE):
        yield "engine"
    if path.startswith(PROMISES):
        yield "promises"
    elif "system" in marked or not path.startswith(CORE):
        yield "system"
    else:
        yield "core"
        if path.startswith(FAST) and "full" not in marked and JAVA_FIXTURES.isdisjoint(item.fixturenames):
            yield "fast"


def long_part_of(path):
    """Return the part that has the long tests of a file."""
    return next(name for name, paths in LONG_PARTS.items() if path.startswith(paths))


def _long_part(item):
    return long_part_of(_path(item)) if tier_of(item) == "long" else None


def _path(item):
    return item.path.relative_to(TESTS).as_posix()


if __name__ == "__main__":
    print(*LONG_PARTS)
