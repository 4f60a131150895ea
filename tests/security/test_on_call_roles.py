"""`relay_viewer` and `relay_operator`: what they can do. `test_inventory.py` lists their rights."""

from __future__ import annotations

import psycopg
import pytest

from tests.harness.cli import call
from tests.harness.dashboard import Stage

NEITHER = (
    "select payloads from relay.history_batches",
    "select bodies from relay.history_batches",
    "select job from relay.shadow_jobs",
    "select job from relay.reserved_jobs",
    "select job from relay.own_reserved_jobs",
    "update relay.outbox set payload = '1'",
    "update relay.sinks set shards = 1",
    "delete from relay.routes",
    "delete from relay.claims",
    "delete from relay.audit",
    "insert into relay.audit (role, os_user, host, run, command, filter, changed) select '', '', '', null, '', '1', 1",
    "update relay.cutovers set finished_at = now()",
    "select setval('relay.outbox_id_seq', 1)",
)
NO_VIEWER = (
    *(
        f"select {column} from relay.{table}"
        for column in ("payload", "body", "headers", "error_texts")
        for table in ("outbox", "dead")
    ),
    "select native from relay.outbox",
    "select headers from relay.messages",
    "select header_values from relay.holds",
    "select chosen from relay.actions",
    "select headers from relay.history_batches",
    "select from relay.dead where payload::text like '%4111%'",
    "delete from relay.dead",
    "update relay.cutovers set share = 0",
    "update relay.sinks set paused_at = null",
    "update relay.actions set confirmed_at = now()",
    "select relay.publish('a', '1')",
)


@pytest.mark.parametrize(("role", "statements"), [("viewer", NEITHER + NO_VIEWER), ("operator", NEITHER)])
def test_the_database_refuses(stage: Stage, role: str, statements: tuple[str, ...]) -> None:
    with psycopg.connect(stage.url_of(role), autocommit=True) as conn:
        for statement in statements:
            with pytest.raises(psycopg.errors.InsufficientPrivilege):
                conn.execute(statement.encode())


def test_an_operator_can_run_the_commands_of_an_incident(stage: Stage, monkeypatch: pytest.MonkeyPatch) -> None:
    stage.fill()
    first, second, third = (str(id) for (id,) in stage.sql("select id from relay.dead order by id"))
    monkeypatch.setenv("RELAY_DATABASE_URL", stage.url_of("operator"))
    monkeypatch.chdir(stage.folder)
    for command in (
        "status",
        "dead list",
        f"dead show {first} --payload",
        f"dead requeue {first} --yes",
        f"dead requeue {second} --yes --again",
        f"dead discard {third} --yes",
        "messages list",
        f"messages show {first} --payload",
        f"messages delay {first} --until 1h --yes",
        "messages now --all --yes",
        "hold --kind order.* --reason why",
        "hold --kind Send* --reason why",
        "holds",
        "release-hold --all",
        "keys blocked",
        "keys release --all",
        "messages cancel --all --yes",
        "pause orders --reason why",
        "resume orders",
        "audit",
    ):
        assert call(*command.split()) == 0, command
    assert (stage.count("outbox"), stage.count("dead"), stage.count("holds")) == (0, 0, 0)
