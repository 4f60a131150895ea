"""Which command runs which test. Each test is in one tier: `core`, `promises`, `system` or `long`.

All paths are prefixes, relative to `tests/`. In `CORE`, a path may continue with `::` and a class or a test.
"""

from pathlib import Path

import pytest

from tests.harness import planted

TESTS = Path(__file__).parents[1]
TIERS = ("core", "system", "promises", "long")


def _files(folder, names):
    return tuple(f"{folder}/test_{name}.py" for name in names.split())


CORE = (
    "unit/",
    # Bridges and cut-overs.
    *_files("integration/adopt", "bridge_basics"),
    *_files("integration/adopt/bridge", "uses"),
    "integration/adopt/bridge/test_init.py::test_the_example_is_the_job_that_arrives",
    "integration/adopt/bridge/test_answers.py::test_a_typo_loses_no_answer",
    "integration/adopt/bridge/test_rows.py::test_rows_that_contradict_a_guess_need_an_answer",
    "integration/adopt/bridge/test_migration.py::test_workers_that_are_scaled_to_zero_block_nothing",
    "integration/adopt/bridge/test_setup.py::test_the_file_of_a_migration_works_on_a_new_database_from_a_variable",
    *_files("integration/adopt/outboxes", "capture"),
    "integration/adopt/sql_path/test_fallback.py::test_nothing_is_copied_if_a_row_cannot_be_finished",
    "integration/adopt/sql_path/test_fallback.py::test_a_row_that_would_still_wait_is_not_sent",
    "integration/adopt/sql_path/test_fallback.py::test_an_unrouted_row_of_a_table_with_a_trigger_stays",
    "integration/adopt/sql_path/test_fallback.py::test_an_unfinished_cutover_gets_its_record_of_moves",
    "integration/adopt/sql_path/test_message_ids.py::test_the_formula_never_changes",
    "integration/adopt/sql_path/test_message_ids.py::test_different_events_get_different_ids",
    "integration/adopt/sql_path/test_same_messages.py::test_both_paths_write_the_same_messages",
    *_files("integration/adopt/cutover", "head_start rollback"),
    *_files("contract/adopt", "solid_queue table"),
    "e2e/test_cli_cutover.py::test_jobs_move_by_share_and_come_back",
    *_files("e2e", "readme"),
    "integration/services/test_apply.py::test_a_catch_all_route_and_another_service_need_consent_in_either_order",
    "integration/services/test_apply.py::test_a_shared_file_is_split_in_one_step",
    "integration/services/test_init.py::test_the_second_team_is_asked_and_then_both_can_deploy",
    # Sinks.
    *_files("contract", "contract http_contract"),
    "contract/test_kafka_contract.py::TestKafka::",
    "contract/test_sqs_contract.py::TestElasticMq::",
    *_files("integration/redis", "fence sidekiq stream"),
    "integration/formats/test_defaults.py::test_each_broker_gets_what_was_written",
    "e2e/test_job_isolation.py::test_async_jobs_that_overlap_have_their_own_sessions",
    "integration/redis/test_losses.py::test_jobs_wait_while_redis_may_evict_them",
    # The engine and the schema.
    *_files("integration/claims", "claim_races one_call row_queue safeguards settle"),
    *_files("integration/order", "strict stuck_keys"),
    "integration/order/test_defaults.py::test_two_relays_keep_each_key_in_order_in_a_stream",
    "integration/order/test_defaults.py::test_a_dead_message_blocks_its_key_until_it_is_requeued",
    *_files("integration/process", "delivery lease_margin"),
    *_files("integration/write", "routing"),
    "integration/celery/test_unbound.py::test_a_task_shares_the_fate_of_its_session",
    "integration/messages/test_duplicates.py::test_a_change_during_a_job_gets_one_more_run_after_it",
    "integration/database/test_versions.py::test_each_function_has_one_copy",
    "integration/database/test_versions.py::test_an_upgrade_waits_until_the_old_relays_have_stopped",
    "integration/database/test_versions.py::test_a_script_refuses_another_version",
    *_files("security", "inventory"),
    "security/test_dashboard.py::test_a_mask_reaches_the_arguments_of_a_sidekiq_job",
    "security/test_dashboard.py::test_a_copy_of_the_cookie_ends_with_the_session",
    "e2e/test_cli_dead.py::test_only_an_id_or_the_option_requeues_an_expired_message",
    *(f"{file}::{name}" for file, name in planted.TESTS.values()),
)
"""The tests of `make test`, without those that are marked `system` or `long`. Any user can run them."""
PROMISES = (
    *_files("e2e", "broker_restarts crash model"),
    *_files("faults", "consumer_crashes order_two_workers"),
    *_files("survive", "postgres_standby_away"),
)
"""Tests that run several relays under faults, and so get more of the machine than those of the system tier."""
PATHS_BY_MARKER = {"core": tuple(prefix.partition("::")[0] for prefix in CORE), "promises": PROMISES}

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
    if path.startswith(PROMISES):
        yield "promises"
    elif "system" in marked or not f"{path}::{item.nodeid.partition('::')[2]}".startswith(CORE):
        yield "system"
    else:
        yield "core"


def long_part_of(path):
    """Return the part that has the long tests of a file."""
    return next(name for name, paths in LONG_PARTS.items() if path.startswith(paths))


def _long_part(item):
    return long_part_of(_path(item)) if tier_of(item) == "long" else None


def _path(item):
    return item.path.relative_to(TESTS).as_posix()


if __name__ == "__main__":
    print(*LONG_PARTS)
