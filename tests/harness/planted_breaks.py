"""Deliberate breaks of compatibility, each with the test that must detect it."""

UPGRADE = "sql/upgrades/0051_one_copy.sql"
IN_UPGRADE = "applied_at = clock_timestamp();\n"
RECORD_OLDEST = "insert into relay.migrations (version, name) values ({version}, '{name}') on conflict do nothing"
GRANTS = "        if pending_migrations or _owns_schema(query):\n"
NAMES = "test_manual_names.py::test_each_lost_name_is_a_listed_exception"
EQUALITY = "test_schema.py::test_it_equals_a_new_one_and_the_objects_of_users_work[command-schema50]"


def _in_upgrade(sql):
    return UPGRADE, IN_UPGRADE, f"{IN_UPGRADE}{sql};\n"


BREAKS = {
    "a removed option": (NAMES, ("relay/commands/run.py", '"--grace", help', '"--patience", "grace", help')),
    "a removed key": (NAMES, ("relay/config/settings.py", "    notify: bool = True\n", "")),
    "a renamed log code": (NAMES, ("relay/delivery/leases.py", '"heartbeat_failed"', '"renewal_failed"')),
    "a removed parameter": (
        NAMES, ("sinks/base.py", "def longest_send(self, batch: Batch)", "def longest_send(self)"),
    ),
    "a renamed argument in SQL": (
        NAMES, ("sql/functions/write.sql", "relay.enqueue(kind text, args json", "relay.enqueue(kind text, a json"),
    ),
    "another result of an example": (
        "test_manual_examples.py::test_sql",
        ("sql/functions/write.sql", "$3, $4, v_message_id, $6);", "null, $4, v_message_id, $6);"),
    ),
    "a new abstract method of sinks": (
        "test_manual_names.py::test_a_plug_in_still_passes_the_contract_suite",
        ("sinks/base.py", "    def close(self) -> None:\n", "    @abstractmethod\n    def close(self) -> None:\n"),
    ),
    "a dropped column": (EQUALITY, _in_upgrade("alter table relay.cutover_log drop column at")),
    "a forgotten list of keyless tables": (EQUALITY, (UPGRADE, "coalesce(v_hashes, '{}')", "'{1}'")),
    "a grant in a second transaction": (
        "test_schema.py::test_a_migration_and_its_grants_are_one_transaction[schema50]",
        ("relay/database/schema.py", GRANTS, f"    with _migrating(database, on_notice) as conn:\n{GRANTS}"),
    ),
    "a version that a dump loses": (
        "test_schema.py::test_a_schema_dump_of_it_opens[schema20-False]",
        ("sql/database/migrate.sql", "(20, 'own_changes')", "(20, 'nothing')"),
    ),
    "changed rows": (
        "test_stored.py::test_the_rows_are_unchanged[schema20]", _in_upgrade("update relay.dead set attempts = 0"),
    ),
    "forgotten claims": (
        "test_stored.py::test_each_message_is_delivered_once[schema20]", _in_upgrade("delete from relay.claims"),
    ),
    "another exit code": (
        "test_stored.py::test_commands_keep_their_exit_codes_and_json_fields[schema20]",
        ("relay/errors.py", "exit_code = 3", "exit_code = 4"),
    ),
    "a renamed metric": (
        "test_stored.py::test_a_relay_keeps_its_routes_and_metrics[schema50]",
        ("relay/telemetry/metrics.py", '"relay_reaped"', '"relay_freed"'),
    ),
    "a column that running relays need": (
        "test_rollout.py::test_a_rollout_under_load[schema50]",
        _in_upgrade("alter table relay.claims rename counts to sizes"),
    ),
    "an old relay that may start": (
        "test_rollout.py::test_old_relays_are_stopped_first_and_writers_go_on[schema47]",
        ("sql/database/migrate.sql", RECORD_OLDEST, "update relay.migrations set version = 1"),
    ),
}  # fmt: skip
"""The test that must fail, and the patch: a file, a text that it has once, and what replaces that."""
