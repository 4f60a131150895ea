"""What an operator sends again reaches the consumer, also where the broker or the receiver drops duplicates."""

from contextlib import ExitStack
from uuid import uuid4

import pytest

from tests.harness.command import Command
from tests.harness.restarted_brokers import BullMq, Http, Nats, RabbitMq, Sns
from tests.servers.base import wait_until

WRITE = """
insert into relay.outbox (kind, key, message_id, payload, headers)
values ('crash', 'k', %s, json_build_array(%s::int, 'k'), jsonb_build_object('padding', repeat('x', %s)))
"""


@pytest.mark.long
@pytest.mark.parametrize("kind", [Http, Sns, BullMq, Nats, RabbitMq], ids=lambda kind: kind.name)
def test_replays_and_requeued_messages_are_not_dropped_as_duplicates(kind, relay_database_url, conn, tmp_path):
    broker, relay = kind(), Command(relay_database_url, tmp_path)
    first, second = uuid4(), uuid4()

    def start(message_bytes):
        keys = f'after_dead = "skip"\nhistory = "1d"\nmessage_bytes = "{message_bytes}"\n'
        relay.configure(f'{broker.configuration()}{keys}[[routes]]\nkind = "*"\nsink = "{broker.name}"\n')
        relay("apply")
        process = stack.enter_context(relay.start("run"))
        stack.callback(process.kill)
        return process

    def drain():
        wait_until(lambda: conn.execute("select count(*) from relay.outbox").fetchone() == (0,), timeout=60)

    with ExitStack() as stack:
        broker.start(stack)
        process = start("1KiB")
        # The last two are too large. The broker has seen the id of the third, as after an attempt that was in doubt.
        for row in [(first, 1, 1), (second, 2, 2000), (first, 3, 2000)]:
            conn.execute(WRITE, row)
            drain()
        for _ in range(2):
            relay("replay", "--sink", broker.name, "--yes")
            drain()
        process.terminate()
        process.wait()
        start("1MiB")
        dead = [str(number) for (number,) in conn.execute("select id from relay.dead order by id")]
        for arguments in ([dead[0]], [dead[1], "--again"]):
            assert relay.json("dead", "requeue", *arguments, "--wait", "--yes")["requeued"] == 1
            drain()
        held = broker.held()

    assert [copy.number for copy in held] == [1, 1, 1, 2, 3]
    assert (held[0].id, held[3].id) == (str(first), str(second))
    assert str(first) not in held[4].id
    if kind in (Http, Sns):  # Neither moto nor the receiver drops a duplicate, so the keys must show that none would.
        assert len({copy.id for copy in held}) == len(held)
