"""A running relay uses the new content of a `${file:…}` secret. The time in which it is refused costs no attempt."""

import re
from contextlib import contextmanager

import pytest

from tests.crash.brokers import section
from tests.harness.command import Command
from tests.harness.redis_sinks import bullmq_jobs
from tests.harness.sns_responses import ACCEPTED, ACCOUNT, refusal
from tests.servers.base import wait_until
from tests.servers.redis import DEFAULT_VERSION, run_redis

OLD, NEW = "FORMERSECRET", "CURRENTSECRET"


@pytest.fixture
def rotation(relay_database_url, conn, tmp_path):
    """A context manager that takes a sink's keys, and whose block makes the broker refuse `OLD` and accept `NEW`."""
    relay = Command(relay_database_url, tmp_path)

    def write():
        conn.execute("insert into relay.outbox (kind, payload) values ('a', '1')")

    def drain():
        wait_until(lambda: conn.execute("select count(*) from relay.outbox").fetchone() == (0,), timeout=60)

    @contextmanager
    def rotating(**keys):
        (tmp_path / "secret").write_text(OLD + "\n")
        relay.configure(section("out", max_attempts=1, **keys) + '[[routes]]\nkind = "*"\nsink = "out"\n')
        relay("apply")
        with relay.start("run") as process:
            try:
                write()
                drain()
                yield
                write()
                log = ""
                while "sink_unavailable" not in log:
                    log += process.stderr.readline()
                    assert process.poll() is None, log
                (tmp_path / "next").write_text(NEW + "\n")
                (tmp_path / "next").replace(tmp_path / "secret")
                drain()
            finally:
                process.kill()
            log += process.stderr.read()
        assert conn.execute("select count(*) from relay.dead").fetchone() == (0,)
        assert not re.search(f"{OLD}|{NEW}", log)

    return rotating


@pytest.mark.long
def test_bullmq_logs_in_with_the_new_password(rotation, tmp_path):
    with run_redis(DEFAULT_VERSION) as server, server.client() as client:
        client.execute_command(f"ACL SETUSER relay on >{OLD} ~* +@all")
        with rotation(type="bullmq", url=server.url.replace("//", f"//relay:${{file:{tmp_path}/secret}}@")):
            client.execute_command(f"ACL SETUSER relay resetpass >{NEW}")
            client.client_kill_filter(user="relay")
        assert len(bullmq_jobs(client)) == 2


@pytest.mark.long
def test_sns_signs_with_the_new_key(rotation, tmp_path, receiver):
    """moto accepts any key, so a receiver plays SNS."""
    valid, published = OLD, []

    def answer(request):
        if f"Credential={valid}/" not in request.headers["Authorization"]:
            return refusal(403, "InvalidClientTokenId", "The security token included in the request is invalid.")
        published.append(valid)
        return ACCEPTED

    receiver.answer = answer
    secret = f"${{file:{tmp_path}/secret}}"
    client = {"endpoint_url": receiver.url, "aws_access_key_id": secret, "aws_secret_access_key": secret}
    with rotation(type="sns", topic=f"{ACCOUNT}:a", size_limit=1024, allow_loss=True, client=client):
        valid = NEW
    assert published == [OLD, NEW]
