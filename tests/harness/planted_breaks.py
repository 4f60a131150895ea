"""Deliberate breaks of compatibility, each with the test that must detect it."""

NEWEST = "sql/migrations/0021_compatibility.sql"
END_OF_NEWEST = "execute function relay.refuse_old_relay();\n"
GRANTS = "        if _owns_schema(query):\n            for text in renewals().values():\n"
BREAKS = {
    "a removed option": (
        "test_names.py::test_nothing_is_gone[schema20-command_line]",
        ("relay/commands/run.py", '"--grace", help', '"--patience", "grace", help'),
    ),
    "a removed key": (
        "test_names.py::test_nothing_is_gone[schema20-configurations]",
        ("relay/config/settings.py", "    notify: bool = True\n", ""),
    ),
    "a renamed log code": (
        "test_names.py::test_nothing_is_gone[schema20-log_codes]",
        ("relay/delivery/leases.py", '"heartbeat_failed"', '"renewal_failed"'),
    ),
    "a removed parameter": (
        "test_names.py::test_python_names_and_signatures_stay[schema20]",
        ("sinks/base.py", "def longest_send(self, batch: Batch)", "def longest_send(self)"),
    ),
    "a new abstract method of sinks": (
        "test_names.py::test_a_plug_in_still_passes_the_contract_suite[schema20]",
        ("sinks/base.py", "    def close(self) -> None:\n", "    @abstractmethod\n    def close(self) -> None:\n"),
    ),
    "a dropped column": (
        "test_schema.py::test_every_object_stays_and_the_schema_equals_a_new_one[command-schema20]",
        (NEWEST, END_OF_NEWEST, f"{END_OF_NEWEST}alter table relay.cutover_log drop column at;\n"),
    ),
    "a grant in a second transaction": (
        "test_schema.py::test_a_migration_and_its_grants_are_one_transaction[schema20]",
        ("relay/database/schema.py", GRANTS, f"    with _migrating(database, on_notice) as conn:\n{GRANTS}"),
    ),
    "a version that a dump loses": (
        "test_schema.py::test_a_schema_dump_of_it_opens[schema20-False]",
        ("sql/database/migrate.sql", "(20, 'own_changes')", "(20, 'nothing')"),
    ),
    "changed rows": (
        "test_stored.py::test_the_rows_are_unchanged[schema20]",
        (NEWEST, END_OF_NEWEST, f"{END_OF_NEWEST}update relay.dead set attempts = 0;\n"),
    ),
    "forgotten claims": (
        "test_stored.py::test_each_message_is_delivered_once[schema20]",
        (NEWEST, END_OF_NEWEST, f"{END_OF_NEWEST}delete from relay.claims;\n"),
    ),
    "another exit code": (
        "test_stored.py::test_commands_keep_their_exit_codes_and_json_fields[schema20]",
        ("relay/errors.py", "exit_code = 3", "exit_code = 4"),
    ),
    "a renamed metric": (
        "test_stored.py::test_a_relay_keeps_its_routes_and_metrics[schema20]",
        ("relay/telemetry/metrics.py", '"relay_reaped"', '"relay_freed"'),
    ),
    "a version that released relays refuse": (
        "test_rollout.py::test_a_rollout_under_load[schema20]",
        (NEWEST, END_OF_NEWEST, f"{END_OF_NEWEST}insert into relay.migrations values (21, 'compatibility');\n"),
    ),
}  # fmt: skip
"""The test that must fail, and the patch: a file, a text that it has once, and what replaces that."""
