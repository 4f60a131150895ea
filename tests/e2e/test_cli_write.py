"""`relay publish` and `relay enqueue`."""

from __future__ import annotations

import json
import resource
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import Any
from uuid import UUID, uuid4

import pytest
from psycopg import Connection
from psycopg.conninfo import make_conninfo

from tests.harness.command import Command
from tests.harness.facts import Facts


def written(conn: Connection, columns: str) -> list[Any]:
    return conn.execute(f"select {columns} from relay.outbox order by id".encode()).fetchall()


def test_an_event_is_written_as_it_is_given(relay: Command, conn: Connection) -> None:
    payload = '{"n": 1234567890123456789,  "x": 0.1000, "x": 1e308}'
    printed = relay(
        "publish", "order.created", payload, "--key", "42", "--header", "a=b=c", "--header", 'sidekiq:={"retry": 3}'
    )
    columns = "message_id, sink, key, payload::text, headers, run_at"
    headers = {"a": "b=c", "sidekiq": {"retry": 3}}
    assert written(conn, columns) == [(UUID(printed.strip()), "orders", "42", payload, headers, None)]


def test_the_options_of_an_event(relay: Command, conn: Connection) -> None:
    mine = uuid4()
    assert relay.json("publish", "x", "--message-id", str(mine), "--sink", "emails") == {"message_id": str(mine)}
    assert written(conn, "message_id, sink, payload::text") == [(mine, "emails", "{}")]
    again = ("publish", "x", "--dedupe-key", "d", "--run-at", "5m", "--max-attempts", "2", "--message-id", str(uuid4()))
    assert len(relay(*again).strip()) == 36
    assert relay(*again) == "duplicate\n"
    assert written(conn, "dedupe_key, max_attempts, run_at > now()")[1:] == [("d", 2, True)]


def test_a_job_at_a_time_and_only_once(relay: Command, conn: Connection) -> None:
    relay(
        "enqueue", "SendReceipt", "[42]", "--run-at", "5m", "--max-attempts", "3", "--dedupe-key", "r42", "--key", "k"
    )
    assert relay("enqueue", "SendReceipt", "[42]", "--dedupe-key", "r42") == "duplicate\n"
    assert relay.json("enqueue", "SendReceipt", "[42]", "--dedupe-key", "r42") == {"message_id": None}
    relay("enqueue", "SendReceipt", "--run-at", "2099-01-31T12:00:00+02:00")
    assert written(conn, "payload::text, max_attempts, dedupe_key, key, run_at > created_at + '4m'::interval") == [
        ("[42]", 3, "r42", "k", True),
        ("[]", None, None, None, True),
    ]
    assert written(conn, "run_at = '2099-01-31T10:00:00Z'")[1] == (True,)


def test_many_come_from_standard_input_a_transaction_a_thousand(relay: Command, conn: Connection) -> None:
    lines = "".join(f'{{"n": {n}}}\n' + "\n" * (n % 100 == 0) for n in range(2500))
    printed = relay("publish", "order.x", "-", "--key", "k", stdin=lines).splitlines()
    assert [str(message_id) for (message_id,) in written(conn, "message_id")] == printed
    assert [json.loads(text)["n"] for (text,) in written(conn, "payload::text")] == list(range(2500))
    assert conn.execute("select count(distinct xmin::text) from relay.outbox").fetchone() == (3,)

    documents = relay.json("enqueue", "Send", "-", stdin="[1]\r\n[2]")
    assert [str(message_id) for (message_id,) in written(conn, "message_id")[2500:]] == [
        document["message_id"] for document in documents
    ]
    assert [text for (text,) in written(conn, "payload::text")[2500:]] == ["[1]", "[2]"]
    assert relay("publish", "order.x", "-") == ""


@pytest.mark.parametrize("bad", ["{", '{"a": NaN}', '"\\u0000"', '["\\ud800"]'])
def test_a_bad_line_is_named_and_what_was_printed_is_kept(relay: Command, conn: Connection, bad: str) -> None:
    lines = "".join(f"[{n}]\n" for n in range(1, 1100)) + bad + "\n[0]\n"
    done = relay.run("enqueue", "Send", "-", stdin=lines)
    assert done.returncode == 1
    assert done.stderr.startswith("Error: line 1100: ")
    assert done.stderr.endswith("nothing was written from line 1001 on\n")
    assert [str(message_id) for (message_id,) in written(conn, "message_id")] == done.stdout.splitlines()
    assert len(done.stdout.splitlines()) == 1000


def feed_under_a_cap(relay: Command, line: str, times: int, spare_mib: int) -> subprocess.CompletedProcess[str]:
    """Give `relay publish` one line, and wait for its id. Then cap its memory, and give it `line` so many times."""
    with relay.start("publish", "order.x", "-") as process, ThreadPoolExecutor(1) as pool:
        try:
            process.stdin.write("\ufeff[1]\r\n")
            process.stdin.flush()
            UUID(process.stdout.readline().strip())
            size = int(Path(f"/proc/{process.pid}/statm").read_text().split()[0]) * resource.getpagesize()
            resource.prlimit(process.pid, resource.RLIMIT_AS, (size + spare_mib * 2**20,) * 2)
            output = pool.submit(process.stdout.read)
            with suppress(BrokenPipeError), process.stdin:
                for _ in range(times):
                    process.stdin.write(line)
            return subprocess.CompletedProcess((), process.wait(500), output.result(), process.stderr.read())
        finally:
            process.kill()


@pytest.mark.system  # Only Linux enforces RLIMIT_AS.
@pytest.mark.parametrize("count", [200, pytest.param(1000, marks=pytest.mark.long)])
def test_standard_input_is_streamed(relay: Command, conn: Connection, count: int) -> None:
    done = feed_under_a_cap(relay, f'"{"x" * 500_000}"\n', count, spare_mib=80)
    assert (done.returncode, done.stderr, len(done.stdout.splitlines())) == (0, "", count)
    assert written(conn, "length(payload::text)") == [(3,)] + [(500_002,)] * count


@pytest.mark.system  # Only Linux enforces RLIMIT_AS.
def test_an_endless_line_is_refused(relay: Command, conn: Connection) -> None:
    done = feed_under_a_cap(relay, "x" * 2**20, 10**9, spare_mib=128)
    assert done.stderr.splitlines() == [Facts("line 2: ... 64 MiB ... nothing was written ... line 2")]
    assert (done.returncode, written(conn, "payload::text")) == (1, [("[1]",)])


@pytest.mark.system  # Only Linux enforces RLIMIT_AS.
def test_a_line_that_does_not_fit_into_memory_is_named(relay: Command, conn: Connection) -> None:
    done = feed_under_a_cap(relay, f'"{"x" * 25 * 2**20}"\n', 1, spare_mib=64)
    assert done.stderr.splitlines() == [Facts("line 2: ... memory")]
    assert (done.returncode, written(conn, "payload::text")) == (1, [("[1]",)])


@pytest.mark.system  # Only Linux enforces RLIMIT_AS.
@pytest.mark.parametrize("megabytes", [2, pytest.param(60, marks=[pytest.mark.long, pytest.mark.timeout(600)])])
def test_a_long_line_needs_a_few_times_its_size(relay: Command, conn: Connection, megabytes: int) -> None:
    """Many small arrays are the worst for a parser, and many quotes for the driver."""
    line = "[" + '["a","bc"],' * (megabytes * 10**6 // 11) + "1]"
    done = feed_under_a_cap(relay, f"{line}\n[2]\n", 1, spare_mib=8 * megabytes + 8)
    assert (done.returncode, done.stderr) == (0, "")
    assert written(conn, "payload::text") == [("[1]",), (line,), ("[2]",)]


@pytest.mark.parametrize(
    ("text", "remedy"),
    [
        ('[\n  {"a": 1},\n  {"a": 2}\n]\n', "jq -c '.[]'"),
        ('[{"a": 1},\n{"a": 2}]\n', "jq -c '.[]'"),
        ('{\n  "a": 1\n}\n', "jq -c ."),
        ('{"a": 1} {"a": 2}\n', "column 10"),
    ],
)
def test_json_that_is_not_one_value_per_line(relay: Command, conn: Connection, text: str, remedy: str) -> None:
    done = relay.run("publish", "order.x", "-", stdin=text)
    assert (done.returncode, written(conn, "payload::text")) == (1, [])
    assert done.stderr == Facts(f"line 1: ... one value per line ... {remedy}")


def test_a_frameworks_url_and_times_as_people_write_them(relay: Command, conn: Connection) -> None:
    info = conn.info
    url = f"postgresql+psycopg://{info.user}:{info.password}@/{info.dbname}?host={info.host}&port={info.port}"
    mine = Command(f"{url}&schema=public&pgbouncer=true\r\n", relay.folder)
    mine("enqueue", "Send", "--run-at", "2099-12-01", RELAY_VERSION="1.2")
    assert written(conn, "run_at = '2099-12-01T00:00Z'") == [(True,)]
    assert len(mine.json("messages", "list", "--state", "scheduled", "--older-than", "now")) == 1
    refused = mine.run("messages", "cancel", "--older-than", "0.001M", "--yes")
    assert (refused.returncode, "minutes" in refused.stderr, "months" in refused.stderr) == (2, True, True)
    mine("messages", "delay", "--all", "--until", "in 1 hour, 30 minutes", "--yes")
    assert written(conn, "run_at - now() between '80 min' and '90 min'") == [(True,)]
    assert mine.json("audit")[0]["filter"]["until"] == "90m"


def test_an_argument_in_another_encoding(relay: Command) -> None:
    done = relay.run("dead", "list", "--kind", "gr\udcf6\udcdfe")
    assert (done.returncode, "expected arguments in UTF-8" in done.stderr) == (2, True)


def test_an_error_never_shows_the_payload(relay: Command, conn: Connection) -> None:
    for args in (["publish", "x", '{"card": "4242424242424242"'], ["enqueue", "x", '["4242424242424242", NaN]']):
        done = relay.run(*args)
        assert done.returncode == 2
        assert "expected" in done.stderr
        assert "4242" not in done.stderr
    assert written(conn, "id") == []


def test_a_role_that_may_only_insert_can_use_both(relay: Command, conn: Connection) -> None:
    name = f"writer_{conn.info.dbname}"
    conn.execute(f"create role {name} login in role relay_writer".encode())
    try:
        writer = Command(make_conninfo(relay.url, user=name), relay.folder)
        writer("publish", "order.created")
        writer("enqueue", "Send", "[1]", "--dedupe-key", "d")
        assert writer("enqueue", "Send", "[1]", "--dedupe-key", "d") == "duplicate\n"
        assert written(conn, "sink") == [("orders",), ("emails",)]
        for command, needed in (("status", "grant relay_worker to"), ("apply", "grant relay_worker to")):
            assert needed in writer.run(command).stderr
        assert writer.run("migrate", "--check").stderr == Facts("owner ... schema")
        conn.execute(f"revoke relay_writer from {name}".encode())
        for command in ("publish", "enqueue"):
            refused = writer.run(command, "x")
            assert refused.returncode == 1
            assert refused.stderr == Facts("42501 ... grant relay_writer to")
        migrated = writer.run("migrate")
        assert migrated.returncode == 1
        assert migrated.stderr == Facts("nothing was changed ... owner ... schema")
    finally:
        conn.execute(f"drop role {name}".encode())


def test_several_sinks_by_name(relay: Command, conn: Connection) -> None:
    """As in SQL, and one message_id for all of them."""
    message_id = relay.json("publish", "x", "--sink", "emails,orders", "--key", "k")["message_id"]
    job = relay("enqueue", "y", "--sink", "orders,emails").strip()
    found = {(sink, str(copy)) for sink, copy in written(conn, "sink, message_id")}
    assert found == {(sink, copy) for sink in ("emails", "orders") for copy in (message_id, job)}
    done = relay.run("publish", "x", "--sink", "emails,order")
    assert done.stderr.splitlines() == [Facts('sink "order" ... not applied ... "orders"')]
    refused = relay.run("publish", "x", "--sink", "emails,\x1b[2J")
    assert refused.returncode == 2
    assert "\x1b" not in refused.stderr
    refused = relay.run("publish", "x", "--sink", "emails,emails")
    assert refused.returncode == 2
    assert "several with commas between them, each once" in refused.stderr


def test_a_sink_that_is_not_configured_here_is_remarked_upon(relay: Command, conn: Connection) -> None:
    done = relay.run("publish", "x", "--sink", "email")
    assert done.returncode == 0
    assert 'the nearest is "emails"' in done.stderr
    assert written(conn, "sink") == [("email",)]
    # Where only the environment names the database, and where this role may not read which sinks there are.
    (relay.folder / "relay.toml").rename(relay.folder / "other.toml")
    assert 'the nearest is "emails"' in relay.run("publish", "x", "--sink", "emials").stderr
    name = f"writer_{conn.info.dbname}"
    conn.execute(f"create role {name} login in role relay_writer".encode())
    try:
        writer = Command(make_conninfo(relay.url, user=name), relay.folder)
        done = writer.run("--config", "other.toml", "publish", "x", "--sink", "emials")
        assert (done.returncode, "is not configured here" in done.stderr) == (0, True)
    finally:
        conn.execute(f"drop role {name}".encode())


@pytest.mark.parametrize(
    "args",
    [
        ["publish"],
        ["publish", "", "{}"],
        ["publish", "x", "{}", "--header", "novalue"],
        ["publish", "x", "{}", "--header", "a:={"],
        ["publish", "x", "-", "--message-id", "0e0b5f4a-7f1a-4c52-8a3e-2f1f4a5b6c7d"],
        ["publish", "x", "{}", "--message-id", "42"],
        ["enqueue", "x", "[]", "--run-at", "soon"],
        ["enqueue", "x", "[]", "--run-at", "2099-01-31T12:00:00"],
        ["enqueue", "x", "[]", "--max-attempts", "0"],
        ["enqueue", "x", "-", "--dedupe-key", "d"],
    ],
)
def test_wrong_usage(relay: Command, conn: Connection, args: list[str]) -> None:
    assert relay.run(*args).returncode == 2
    assert written(conn, "id") == []
