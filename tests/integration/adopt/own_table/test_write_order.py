"""Only a column that a sequence fills, one number at a time, counts as the order of writing."""

from relay.adopt.libraries.custom_table.catalog import read_definition
from relay.adopt.libraries.custom_table.options import TableOptions
from relay.adopt.libraries.custom_table.write_order import find_write_order

UUID, TIME = "id uuid primary key", "created_at timestamptz default now()"
IDENTITY = "id bigint primary key generated"
CASES = [
    # The columns, the settings, the order, and a part of the doubt.
    (f"id bigserial primary key, {TIME}", {"created_at": "created_at"}, "id", None),
    (f"{IDENTITY} by default as identity, {TIME}", {}, "id", None),
    (f"{IDENTITY} always as identity (increment 50), {TIME}", {}, "id", None),
    (f"{UUID}, {TIME}, seq bigserial", {}, "seq", None),
    (f"{UUID}, {TIME}", {}, "created_at id", 'order = ["id"]'),
    (f"{UUID}, seq bigint not null default nextval('shared')", {}, "seq", None),
    ("other serial, id serial primary key", {}, "id", None),
    (f"{IDENTITY} by default as identity (increment 50), {TIME}", {}, "created_at id", "blocks"),
    (f"{IDENTITY} always as identity (cache 20), {TIME}", {}, "created_at id", "CACHE 1"),
    (f"{IDENTITY} always as identity (increment -1), {TIME}", {}, "created_at id", "counts down"),
    (f"id bigint primary key, {TIME}", {}, "created_at id", "relay.capture()"),
    ("id bigint primary key default nextval('shared') % 10", {}, "id", "relay.capture()"),
    ("id text primary key default nextval('shared'), creation_time bigint", {}, "id", "relay.capture()"),
    (f"{UUID}, {TIME}, seq bigint default nextval('shared')", {}, "created_at seq id", "NOT NULL"),
    (f"{UUID}, {TIME}, customer serial references customers", {}, "created_at id", "start of the transaction"),
    (f"{UUID}, {TIME}, customer serial", {"key": "customer"}, "created_at id", "start of the transaction"),
    (f'{UUID}, "OccurredOn" timestamp(3)', {}, "OccurredOn id", "start of the transaction"),
    (f"{UUID}, created bigint", {}, "created id", "start of the transaction"),
    (f"{UUID}, {TIME}, at timestamptz", {"created_at": "at"}, "at id", "start of the transaction"),
    (f"{UUID} default uuid_generate_v7(), {TIME}", {}, "id", "relay.capture()"),
    (f"id serial primary key, due timestamptz, {TIME}", {"run_at": "due"}, "due id", 'order = ["id"]'),
    (f"{UUID}, due timestamptz, {TIME}", {"run_at": "due"}, "due created_at id", "sequence column"),
    ("id serial primary key, due timestamptz", {"run_at": "due", "order": ["k", "id"]}, "k id", None),
    (f"id serial primary key, {TIME}", {"order": ["created_at"]}, "created_at", 'order = ["id"]'),
    ("id serial primary key", {"order": ["-id"]}, "-id", 'order = ["id"]'),
    (UUID, {"key": None}, "id", None),
]


def test_the_order_and_its_doubt_need_no_privilege_on_the_table(shop):
    shop.sql("create sequence shared; create table customers (id int primary key)")
    shop.sql("create function uuid_generate_v7() returns uuid return gen_random_uuid()")
    for nth, (columns, settings, order, doubt) in enumerate(CASES):
        shop.sql(f"create table t{nth} ({columns}, k text)")
        definition = read_definition(shop.app, ("public", f"t{nth}"))
        found = find_write_order(definition, TableOptions.model_validate({"key": "k", "done": "delete", **settings}))
        assert found.order == tuple(order.split()), columns
        assert doubt in found.warning if doubt else found.warning is None, columns
