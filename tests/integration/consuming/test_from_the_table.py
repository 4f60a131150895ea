"""Routes move a running shop's jobs from the table to a broker and back, and each key's jobs run in order."""

import pytest

from tests.harness.consuming import FOLDER, Shop, new_broker

KEYS = 20
WRITE = """
insert into relay.outbox (kind, key, payload)
select 'order.made', n %% %s, json_build_object('n', n, 'fails', (n %% 7 = 0)::int)
  from generate_series(%s::int, %s::int) n
"""


@pytest.mark.long
@pytest.mark.parametrize("broker", ["redis", "kafka"])
def test_keys_keep_their_order_while_their_share_moves(request, outbox, broker):
    shop = Shop(outbox, new_broker(request, broker, ordered=True), ordered=True)
    shop.sinks["orders"]["consumer_groups"] = [shop.group]

    def route(table_share):
        shares = {"billing": [0, table_share], "orders": [table_share, 100]}
        routes = [{"kind": "*", "sink": sink, "share": share} for sink, share in shares.items() if share[0] < share[1]]
        outbox.configure(shop.sinks, routes=routes)
        outbox.environment[FOLDER] = str(outbox.folder)

    route(100)
    with outbox.relay():
        for step, table_share in enumerate((100, 50, 0)):
            route(table_share)
            outbox.sql(WRITE, KEYS, 100 * step, 100 * step + 99)
        shop.wait_for(250)
        route(100)
        outbox.sql(WRITE, KEYS, 300, 399)
        shop.wait_for(400)
    for key in range(KEYS):
        assert list(dict.fromkeys(shop.numbers(key=str(key)))) == list(range(key, 400, KEYS))
