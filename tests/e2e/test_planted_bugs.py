"""For each bug that the model checker plants, a test of CI fails every time. The checker only finds it by chance."""

import os
import shutil
import subprocess
import sys

import pytest

from tests.harness.patched import ROOT, patched
from tests.model.planted import PLANTS

pytestmark = [pytest.mark.long, pytest.mark.timeout(900)]

POOL = [("relay/database/pool.py", "self.last.has_lost_backend", "False")]
"""A worker overtakes its lost statement on another connection. No world has the standby that would show it."""
CHANGES = {name: plant.changes for name, plant in PLANTS.items()} | {"any connection after a lost one": POOL}
TESTS = {
    "settle without token": (
        "integration/claims/test_one_call.py",
        "test_a_lost_claim_does_not_end_the_claim_that_has_its_messages_now",
    ),
    "no second look": (
        "integration/claims/test_claim_races.py",
        "test_what_was_claimed_since_the_statement_began_is_left_out",
    ),
    "no revoke": ("integration/redis/test_fence.py", "test_silent_claim_is_revoked_for_all_its_messages"),
    "edge too far": ("unit/claims/test_watermarks.py", "test_writers_of_the_former_server_say_nothing_of_the_next"),
    "a mover reverses its batch": (
        "contract/entries/test_guarantees.py",
        "test_two_relays_keep_the_order_of_each_key",
    ),
    "forgotten answer": (
        "integration/redis/test_fence.py",
        "test_failures_are_in_the_mark_and_come_back_when_asked_again",
    ),
    "prior token dropped": ("faults/test_dead_claims.py", "test_a_crash_frees_exactly_what_its_claim_held"),
    "strict without a lock": ("integration/order/test_strict.py", "test_with_it_the_second_writer_waits_for_the_first"),
    "join without the backlog": (
        "integration/history/test_replay.py",
        "test_a_seeded_sink_gets_history_backlog_and_live_messages_once_and_in_order",
    ),
    "replay of a replay": (
        "integration/history/test_replay.py",
        "test_a_replay_has_the_same_ids_and_order_and_says_what_it_is",
    ),
    "duplicate of the dead": ("integration/write/test_dedupe.py", "test_a_plain_insert_of_a_duplicate_inserts_nothing"),
    "cancel without a look at claims": (
        "integration/messages/test_cancel.py",
        "test_too_late_for_a_claimed_message_and_its_settle_does_not_wait",
    ),
    "hold only at the command": (
        "integration/messages/test_holds.py",
        "test_old_and_new_messages_wait_outside_of_the_ready_index",
    ),
    "expiry only by the sweep": ("integration/messages/test_expiry.py", "test_a_claim_sends_nothing_that_has_expired"),
    "merge with a claimed message": (
        "integration/messages/test_on_duplicate.py",
        "test_a_write_beside_a_claimed_message_gets_its_own_delivery",
    ),
    "overtaking within a key": (
        "integration/claims/test_turns.py",
        "test_no_message_overtakes_an_earlier_one_of_its_key_that_no_index_by_key_has",
    ),
    "low priority starves": ("integration/claims/test_turns.py", "test_each_lower_priority_gets_a_tenth"),
    "a probe always takes the oldest messages": (
        "integration/claims/test_liveness.py",
        "test_refused_messages_in_front_keep_back_no_others",
    ),
    "window forgets claims": ("integration/rate_limits/test_window.py", "test_a_batch_on_its_way_counts"),
    "stuck jobs fill the batch": ("faults/test_stuck_jobs.py", "test_stuck_jobs_count_against_no_limit_of_a_batch"),
    "no check sees waiting jobs": (
        "faults/test_stuck_jobs.py",
        "test_stuck_threads_have_a_bound_and_a_slot_returns_when_any_of_them_ends",
    ),
    "a tick without a lock": (
        "integration/maintenance/test_schedules.py",
        "test_relays_that_look_at_the_same_moment_write_a_tick_once",
    ),
    "a consumer ignores that a key waits": (
        "contract/promises/test_order.py",
        "test_a_dead_job_blocks_its_key_until_it_is_requeued",
    ),
    "any connection after a lost one": (
        "faults/test_lost_backends.py",
        "test_a_claim_that_commits_late_is_released_although_the_pool_has_other_connections",
    ),
}
"""By bug, the file and the name of a test that fails with it."""


def run_with(changes, file, name):
    """Run the cases of a test that CI runs, in a copy of the project with these changes. Return pytest's output."""
    with patched(changes) as copy:
        for part in ("tests", "benchmarks", "release"):
            shutil.copytree(ROOT / part, copy / part, ignore=shutil.ignore_patterns("__pycache__"))
        shutil.copy(ROOT / "pyproject.toml", copy)
        alone = {name: value for name, value in os.environ.items() if not name.startswith("PYTEST_")}
        argv = [sys.executable, "-m", "pytest", "-qx", "-m", "not long", f"tests/{file}::{name}"]
        environment = alone | {"PYTHONPATH": str(copy)}
        return subprocess.run(argv, cwd=copy, env=environment, capture_output=True, text=True, check=False).stdout


@pytest.mark.parametrize("bug", CHANGES)
def test_it_fails_a_test_of_ci(bug):
    said = run_with(CHANGES[bug], *TESTS[bug])
    assert "\n1 failed" in said, said[-3000:]
