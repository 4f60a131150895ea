"""The statements whose buffers grow with the backlog, each with the reason; and those that the test cannot run."""


def _each(reason, *names):
    return dict.fromkeys(names, reason)


SCANS = {
    **_each(
        "It counts exactly.",
        *("status/totals", "status/troubled", "messages/count", "dead/count", "empty/contents", "apply/history"),
    ),
    **_each(
        "It searches by something that has no index, because every insert would pay for one.",
        *("messages/find", "messages/find_any", "move/page", "dead/page", "trace/find"),
        *("jids/pending", "jids/dead", "jids/anywhere"),
        *("erase/find", "erase/owners", "erase/undelivered_ids", "erase/mentions", "dead/requeued_in_history"),
    ),
    **_each(
        "A cut-over knows its jobs by a header, which has no index.",
        *(f"adopt/cutover/ramp/{name}" for name in ("copies", "dead", "in_history", "oldest", "retried")),
        "adopt/cutover/ramp/local_jobs",
        *("adopt/cutover/gates/sink", "adopt/cutover/samples/add", "adopt/cutover/shadow/discard"),
        *("adopt/cutover/status/messages", "adopt/cutover/verify/undelivered"),
    ),
    "status/oldest": "Any message may be the oldest, once the first ones became due long after their insert.",
    "apply/left_behind": "It counts the messages of a sink by their routes.",
    "history/prune": "It runs only while old days cannot be dropped, and the history has no index by time.",
    "reshard/end": "It proves that no message is in a wrong shard.",
    "audit/runs": "The rows of a run may be anywhere in the audit log.",
    "dead/still_pending": "A requeued message may be any of the sink's retrying or parked ones.",
}
"""These read each page about once."""

LOOKUPS = {
    **_each(
        "It counts exactly: dead messages, or those that wait for a destination, a hold or a key.",
        *("status/sinks", "destinations/counts", "holds/list", "keys/list", "status_checks/blocked_keys"),
    ),
    "apply/sink_messages": "It counts exactly. While writers wait, it must not read the messages of other sinks.",
    "doctor/common/estimate_due": "It counts up to 100,000 messages, which is more than the test has.",
    "erase/delete_keys": "It proves that no ready message has the key, and those have no index by key.",
    **_each("Any stuck key of the sink may hold a bucket back.", "sink_switches/unsent", "sink_switches/unrun"),
}
"""These may take some buffers for each row."""

IN_ONE_SHAPE = {
    "one hot key": _each(
        "Beside a running job, it passes over the later messages of that key. relay/delivery/claimer.py spaces such "
        "claims out.",
        *("claims/claim_shards", "claims/claim_shards_regrouped"),
    ),
}
"""These are flat in all other shapes."""

NOT_RUN = {
    **_each(
        "It only inserts, through the same triggers as schedules/write_ticks.",
        *("write/insert_message", "write/insert_messages", "write/enqueue_messages", "celery/insert_task"),
        *("consuming/store", "schedules/run_now"),
    ),
    **_each(
        "It changes the schema, or restores it.",
        *(f"migrate/{name}" for name in ("after_0003", "before_0008", "after_0008", "before_0016", "end_autovacuum")),
        *(f"migrate/{name}" for name in ("begin_rollout", "end_rollout", "lock_outbox")),
        *(f"replication/{name}" for name in ("create_index", "prepare", "finish", "partial_publications")),
        *("restore/advance_ids", "empty/truncate"),
    ),
    **_each(
        "It serves an application's tests, whose outbox is small.",
        *("testing/messages", "testing/delivered", "testing/failed", "adopt/testing/messages", "adopt/testing/places"),
    ),
    **_each(
        "It only names relay.accept_debezium, or the view of the tables with that trigger.",
        *("adopt/compare/arguments", "adopt/compare/scratch_table", "source_tables/forget"),
        *("adopt/compare/has_fed_relay", "adopt/debezium/switch"),
    ),
    **_each(
        "It is one scan, for a command that a person runs once before a switch or a replay.",
        *("adopt/compare/converted", "adopt/compare/pending", "replay/examples"),
    ),
    "adopt/own_table/capture/switch": "The plan only prints it.",
    "dashboard/may_read_headers": "It asks only for privileges.",
}
