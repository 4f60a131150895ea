"""Inspects a database's slots and publications, and writes the steps that move its outbox from Debezium to the relay.

The switch removes the outbox from the connector's publication. If anything else may read that publication, or it covers
whole schemas, the connector first moves to a private copy of it.
"""

import re
import shlex
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from psycopg.sql import SQL, Identifier, Literal

from relay.basics.statements import statement
from relay.database.connection import Database
from relay.errors import ActionRequired, UsageError


class Step(NamedTuple):
    """One step for the user, who applies its fields in this order. The field names are JSON keys."""

    code: str
    text: str
    properties: Sequence[str] = ()
    """Settings of the connector, as `NAME=VALUE`."""
    sql: str = ""
    commands: Sequence[str] = ()


class Publication(NamedTuple):
    name: str
    actions: str
    via_root: bool
    covers_schemas: bool


@dataclass(frozen=True)
class Setup:
    """How Debezium reads an outbox. Names of tables and roles are quoted for SQL."""

    table: str
    slot: str
    publication: Publication
    published: Sequence[str]
    """The outbox or its partitions, as the publication lists them."""
    other_tables: Sequence[str]
    other_slots: Sequence[str]
    """The other slots that read the publication, or may do so."""
    roles_to_grant: Sequence[str]

    @property
    def private_publication(self) -> str:
        """The name of the publication that the switch changes."""
        needs_copy = self.other_slots or self.publication.covers_schemas
        return f"relay_{self.slot}"[:63] if needs_copy else self.publication.name


def inspect(database: Database, table: tuple[str, str], slot: str | None, publication: str | None) -> Setup:
    """Find the connector's slot and publication. This works before the schema `relay` exists.

    Raises:
        UsageError: the user must name the slot or the publication.
        ActionRequired: no safe steps are known for this database.
    """
    ((name, oids, obstacle, has_free_slot, roles),) = database.query(
        statement("adopt/comparison/debezium/table"), {"schema": table[0], "table": table[1]}
    )

    def refuse(reason: str) -> ActionRequired:
        return ActionRequired(f"cannot print safe steps for {name}: {reason}")

    if obstacle:
        raise refuse(obstacle)
    publication_rows = database.query(statement("adopt/comparison/debezium/publications"), {"oids": oids})
    publications = {row[0]: Publication(*row) for row in publication_rows}
    plugins = {}
    readable_publications = {}
    for slot_name, plugin, requested_names in database.query(statement("adopt/comparison/debezium/slots")):
        plugins[slot_name] = plugin
        readable_publications[slot_name] = [
            candidate
            for candidate in publications
            if requested_names is None or candidate in re.findall(r"\w+", requested_names)
        ]
    readers = [
        slot_name for slot_name in plugins if readable_publications[slot_name] or plugins[slot_name] != "pgoutput"
    ]
    if not readers:
        raise refuse("no replication slot of this database reads it; check the connector's database and publication")
    slot = _choose("slot", slot, readers)
    if plugins[slot] != "pgoutput":
        raise refuse(f"{plugins[slot]} ignores publications; stop the writers: see relay docs guides/debezium.md")
    publication = _choose("publication", publication, readable_publications[slot])
    members = database.query(statement("adopt/comparison/debezium/members"), {"publication": publication, "oids": oids})
    other_slots = [reader for reader in readers if reader != slot and publication in readable_publications[reader]]
    setup = Setup(
        name,
        slot,
        publications[publication],
        published=[member for member, is_outbox, _ in members if is_outbox],
        other_tables=[member for member, is_outbox, _ in members if not is_outbox],
        other_slots=other_slots,
        roles_to_grant=roles,
    )
    for member, is_outbox, is_filtered in members:
        if is_filtered and (is_outbox or setup.private_publication != publication):
            raise refuse(
                f"{publication} filters the rows or columns of {member}; check what consumers must not receive"
            )
    if not has_free_slot:
        raise refuse("counting the unsent events needs a free replication slot; raise max_replication_slots")
    return setup


def _choose(option: str, requested_name: str | None, choices: Sequence[str]) -> str:
    matches = [choice for choice in choices if requested_name in (None, choice)]
    if len(matches) != 1:
        raise UsageError(f"expected the connector's {option}.name in --{option}: {' or '.join(choices)}")
    return matches[0]


def checks(setup: Setup, sink: str) -> Iterator[str]:
    """Yield the assumptions of the steps that the user must check, because the database cannot confirm them."""
    publication = setup.publication.name
    yield f"The outbox connector has slot.name={setup.slot} and publication.name={publication}."
    yield f"Nothing reads {publication} from a standby server, whose slots are not visible here."
    yield f'The sink "{sink}" serves only this table, and has no pending messages.'
    if setup.table not in setup.published:
        yield f"Consumers should get the rows of every partition. Debezium reads only {', '.join(setup.published)}."
    if setup.publication.covers_schemas:
        yield (
            f"Before relay migrate: the readers of the slots {', '.join([setup.slot, *setup.other_slots])} ignore the "
            "schema relay. A PostgreSQL subscription to all tables cannot, and stops at a table that it lacks."
        )
    if setup.roles_to_grant:
        yield f"These roles get relay_writer first, or their inserts will fail: {', '.join(setup.roles_to_grant)}."


def steps(setup: Setup, sink: str, columns: Sequence[str]) -> Iterator[Step]:
    """Yield the steps of the switch, and then the rollback. `columns` are the trigger's arguments."""
    original = setup.publication
    private_name = setup.private_publication
    values = {
        "publication": Identifier(private_name),
        "publication_name": Literal(private_name),
        "original": Identifier(original.name),
        "actions": Literal(original.actions),
        "via_root": Literal(original.via_root),
        "slot": Literal(setup.slot),
        "table_name": Literal(setup.table),
        "arguments": SQL(", ").join(map(Literal, columns)),
    }
    texts = {name: value.as_string() for name, value in values.items()} | {
        "table": setup.table,
        "published": ", ".join(setup.published),
        "members": ",\n    ".join(f"only {table}" for table in (*setup.published, *setup.other_tables)),
    }

    def with_sql(code: str, text: str, *commands: str) -> Step:
        return Step(code, text, (), statement(f"adopt/comparison/debezium/{code}").format(**texts), commands)

    if private_name != original.name:
        reason = f"may also be read by {', '.join(setup.other_slots)}" if setup.other_slots else "covers whole schemas"
        yield with_sql("copy_publication", f"Copy the publication {original.name}, because it {reason}.")
        yield with_sql(
            "is_copy_usable",
            "Repeat this until it returns true, which takes a few minutes and some new events. If the connector used "
            "the copy any earlier, it would fail or skip events.",
        )
    yield Step(
        "configure",
        "The outbox connector needs heartbeats to confirm its last event. If it sends none yet, create the topic "
        "__debezium-heartbeat.PREFIX, where PREFIX is its topic.prefix, and allow it to write there. Then change only "
        "these settings of the connector, and wait until it is running again. From now on, add any new table or "
        "separately listed partition that it should read to this publication yourself.",
        [f"publication.name={private_name}", "publication.autocreate.mode=disabled", "heartbeat.interval.ms=1000"],
    )
    pause = shlex.join(["relay", "pause", sink, "--reason", "Debezium is not done"])
    yield Step("pause", "Once relay compare passes, pause the sink, so that new events wait.", commands=[pause])
    yield with_sql("switch", "Give all later rows to the relay. If this times out, run it again.")
    yield with_sql("count_unsent", "Repeat this, as a role with REPLICATION, until Debezium has 0 unsent events.")
    yield Step("resume", "Start relay run, and resume the sink.", commands=[shlex.join(["relay", "resume", sink])])
    drop_slot_text = "Delete the connector, and drop its slot, which would otherwise retain WAL until the disk is full."
    if setup.other_tables:
        drop_slot_text = (
            f"Skip this step if the connector also reads other tables, such as {setup.other_tables[0]}: check its "
            f"table.include.list. {drop_slot_text}"
        )
    yield with_sql("drop_slot", drop_slot_text)
    if private_name != original.name and not setup.other_slots:
        drop_original_text = (
            "Unless it has gained another reader, drop the original publication, so deliveries write less WAL."
        )
        yield with_sql("drop_original", drop_original_text, "relay migrate")
    yield with_sql(
        "roll_back",
        "If you deleted the connector, create it under a new name, with its last settings and snapshot.mode=no_data. "
        "Once it is streaming, pause it, and wait until its task is PAUSED. Then run the following, and resume the "
        "connector when relay status shows no messages for the sink.",
        shlex.join(["relay", "adopt", "forget", setup.table]),
    )
