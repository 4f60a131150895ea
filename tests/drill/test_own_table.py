"""The main job: the tutorial's table goes from the plan's draft to Sidekiq or Kafka, through kills and a rollback."""

import json
import signal
import sys
from collections import Counter
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

import psycopg
import pytest
from confluent_kafka import Consumer, TopicPartition

from tests.harness.command import Command
from tests.harness.examples import EXAMPLES
from tests.integration.adopt.cutover.consumers import RECORDER, in_background
from tests.servers.base import run_server, wait_until
from tests.servers.sidekiq import sidekiq_at

pytestmark = pytest.mark.timeout(900)

EXAMPLE = EXAMPLES / "leave-a-table-queue"
PROGRAM = Path(__file__).with_name("programs") / "own_table.py"
RAMP = ["cutover", "ramp", "jobs", "--json", "--min-jobs", "5", "--interval", "500ms", "--max-age", "3m"]
ADD = """
insert into jobs (kind, payload)
select 'send_receipt', jsonb_build_object('order', n) from generate_series(%(last)s + 1, %(last)s + 5) n
"""


class Shop:
    """The table with its own workers and their reaper, a steady stream of jobs, and a relay."""

    def __init__(self, stack, url, folder, redis_url, client):
        self.stack, self.url, self.client = stack, url, client
        self.command = Command(url, folder)
        self.env = {"REDIS_URL": redis_url}
        self.conn = stack.enter_context(psycopg.connect(url, autocommit=True))
        self.conn.execute((EXAMPLE / "jobs.sql").read_bytes())
        self.conn.execute("delete from jobs where id > 100; create table ran (number int)")
        self.last = 100

    def __call__(self, *arguments):
        return self.command(*arguments, **self.env)

    def configure(self, sink_type, *added):
        """Write the plan's draft, with some lines added to its sink."""
        draft = self("adopt", "plan", "--toml", "--sink-type", sink_type)
        self.command.configure(draft.replace("[sinks.jobs]\n", "\n".join(["[sinks.jobs]", *added, ""])))
        self.conn.execute(self("adopt", "plan", "--sql").encode())
        self("apply")
        self("cutover", "start", "jobs")

    def start(self, *argv):
        env = {**self.env, "RELAY_DATABASE_URL": self.url}
        server = run_server(argv, ready=lambda: True, env=env, cwd=self.command.folder, stop_signal=signal.SIGKILL)
        return self.stack.enter_context(server)

    def relay(self):
        return self.start(Path(sys.executable).with_name("relay"), "run")

    def program(self, *arguments):
        return self.start(sys.executable, PROGRAM, *arguments)

    def produce(self, stop):
        with psycopg.connect(self.url, autocommit=True) as conn:
            while not stop.wait(0.1):
                conn.execute(ADD, {"last": self.last})
                self.last += 5

    def value(self, query):
        return self.conn.execute(query).fetchone()[0]

    def ramp(self, plan, *options):
        process = self.command.start(*RAMP, plan, *options, **self.env)
        self.stack.callback(process.communicate)
        self.stack.callback(process.kill)
        return process

    def reach(self, share, ramp):
        def is_reached():
            assert ramp.poll() is None, ramp.communicate()
            return self.value("select share from relay.cutovers") == share

        wait_until(is_reached, timeout=300, interval=0.1, what=f"a share of {share}")

    def runs(self):
        native = Counter(number for (number,) in self.conn.execute("select number from ran"))
        return native, Counter(map(int, self.client.lrange("receipts", 0, -1)))


@contextmanager
def to_sidekiq(shop, _request):
    shop.configure("sidekiq")
    with sidekiq_at("8.1", shop.env["REDIS_URL"]) as sidekiq:
        with (sidekiq.root / sidekiq.files.lstrip("/") / "workers.rb").open("a") as workers:
            workers.write(RECORDER.read_text() + (EXAMPLE / "workers.rb").read_text())
        with ExitStack() as running:

            def restart():
                """As in a deployment, because Sidekiq loses the jobs that it runs when it is killed."""
                running.close()
                running.enter_context(sidekiq.running())

            restart()
            yield restart


@contextmanager
def to_kafka(shop, request):
    kafka = request.getfixturevalue("kafka")
    topic = kafka.new_topic(partitions=3)
    shop.env["KAFKA_BROKERS"] = kafka.bootstrap
    # Otherwise a killed relay's batch can arrive twice, and the ramp steps back when it finds a duplicate.
    exactly_once = f'exactly_once = true\nclaims_topic = "{topic}-claims"'
    shop.configure("kafka", f'topic = "{topic}"', f'consumer_groups = ["{topic}"]', exactly_once)
    kafka.wait_for_coordinator(topic, topic)
    # As the manual advises for a new group whose consumers may restart.
    with closing(Consumer({**kafka.client, "group.id": topic})) as first:
        first.commit(offsets=[TopicPartition(topic, partition, 0) for partition in range(3)], asynchronous=False)
    consumers = []

    def restart():
        for one in consumers:
            one.kill()
        shop.client.delete("started")
        consumers[:] = [shop.program("consume", kafka.bootstrap, topic)]
        wait_until(lambda: shop.client.get("started"), timeout=120, what="the consumer's start")

    restart()
    yield restart


@pytest.mark.parametrize("broker", [to_sidekiq, pytest.param(to_kafka, marks=pytest.mark.long)])
def test_every_job_runs_and_none_on_both_sides(broker, request, relay_database_url, tmp_path, proxied_redis):
    redis_url, client, _ = proxied_redis
    with ExitStack() as stack:
        shop = Shop(stack, relay_database_url, tmp_path, redis_url, client)
        restart_consumer = stack.enter_context(broker(shop, request))
        workers, relay = [shop.program("work"), shop.program("work")], shop.relay()
        wait_until(lambda: shop.value("select count(*) from relay.live_relays"), timeout=120, what="the relay")
        with in_background(shop.produce):
            ramp = shop.ramp("10:2s,50:1h,100")
            shop.reach(50, ramp)
            for killed in (relay, workers[0], ramp):
                killed.kill()
            restart_consumer()
            shop.program("work")
            relay, ramp = shop.relay(), shop.ramp("10:2s,50:1h,100")
            delivered = shop.value("select count(*) from relay.ledger")
            wait_until(lambda: shop.value("select count(*) from relay.ledger") > delivered + 20, timeout=300)

            # Jobs pile up in the outbox, so that the rollback has some to return.
            shop.conn.execute("insert into relay.holds (kind, reason) values ('send_receipt', 'a test')")
            wait_until(lambda: shop.value("select count(*) from relay.outbox where hold is not null") > 10, timeout=120)
            assert json.loads(shop("cutover", "rollback", "jobs", "--yes", "--json"))["back"] > 10
            shop.conn.execute("delete from relay.holds")
            ramp.wait(120)

            ramp = shop.ramp("10,50,100", "--time", "2s", "--restart")
            shop.reach(50, ramp)
            relay.kill()
            shop.relay()
            output, errors = ramp.communicate(timeout=400)
            assert ramp.returncode == 0, output + errors

        wanted = {number for number in range(1, shop.last + 1) if number % 5 or number > 100}
        wait_until(lambda: set().union(*shop.runs()) >= wanted, timeout=300, interval=0.2, what="the last job")
        native, moved = shop.runs()
        print(f"{len(wanted)} jobs: {len(native)} ran natively, {len(moved)} moved, {moved.total() - len(moved)} twice")
        assert (native.keys() & moved.keys(), native.keys() | moved.keys()) == (set(), wanted)
        assert (max(native.values()), len(moved) > 50) == (1, True)
        assert shop.value("select count(*) from jobs where status <> 'done'") == 20, "tomorrow's jobs wait"
