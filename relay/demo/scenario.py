"""The demo from beginning to end.

1. Start the servers, migrate and apply, and start two relays.
2. Write from several connections, and roll some of the transactions back.
3. Half-way, kill one relay in the middle of a batch; the other takes its claims over.
4. Once the outbox is empty, compare what the brokers hold with what was written.
5. Run a cut-over, its rollback and a ramp: `cutover.py`.
"""

import shutil
import sys
import tempfile
import time
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from typing import Final

import click
import redis
from rich.progress import BarColumn, MofNCompleteColumn, Progress, TextColumn, TimeElapsedColumn

from relay.admin.apply import apply
from relay.admin.status import read_status
from relay.basics.statements import statement
from relay.config.load import load
from relay.database.connection import Database
from relay.database.schema import migrate
from relay.demo import cutover, servers
from relay.demo.brokers import Totals, add_up, connected, messages_for, report
from relay.demo.processes import end, relay, wait_for
from relay.demo.writers import plan, writing
from relay.errors import RelayError
from relay.process.drain import is_drained

WRITTEN: Final = "written"
KILL_ON_CLAIM_SINKS: Final = {"stream", "jobs"}
"""The demo kills a relay at a moment when it holds a claim for one of these sinks."""
VICTIM_SINKS: Final = ("stream", "jobs", "sqs")
"""The sinks of the relay that the demo kills. Kafka is excluded, because a killed relay's records may be produced
again, and the mock cluster has no transactions that could hide the first copy."""
DELIVERY_TIMEOUT_S: Final = 90.0
"""Seconds after the last planned write until the demo stops waiting for the outbox to empty."""
POLL_INTERVAL_S: Final = 0.1
PRINT_INTERVAL_S: Final = 1.0


class Scene:
    """The running demo. Creating it starts the servers, migrates and configures the database, starts two relays
    (`victim`, which will be killed, and `survivor`), and plans transactions with `messages` messages in all. Everything
    stops when `stack` closes."""

    def __init__(self, stack: ExitStack, messages: int) -> None:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="relay-demo-")))
        self.servers = stack.enter_context(servers.running(folder))
        variables = self.servers.environment()
        config = shutil.copyfile(Path(__file__).with_name("relay.toml"), folder / "relay.toml")
        self.settings = load(config, variables)
        self.database = stack.enter_context(closing(Database(self.servers.database)))
        migrate(self.database)
        apply(self.database, self.settings)
        self.database.run(statement("demo/demo/create_jobs"))
        self.redis = stack.enter_context(closing(redis.Redis.from_url(self.servers.redis)))
        self.brokers = stack.enter_context(connected(self.servers, self.redis))
        sink_options = [f"--sink={sink}" for sink in VICTIM_SINKS]
        self.victim = stack.enter_context(relay("relay 1", folder, variables, *sink_options))
        self.survivor = stack.enter_context(relay("relay 2", folder, variables))
        self.transactions = plan(messages)
        wait_for(self._both_run, "starting two relays")

    def _both_run(self) -> bool:
        self.victim.check()
        self.survivor.check()
        return read_status(self.database).relays == 2

    def messages(self, sink: str, *, rolled_back: bool = False) -> list[str]:
        """Return the short ids of the committed, or the `rolled_back`, messages written for a sink so far."""
        transactions = [
            transaction
            for transaction in self.transactions
            if transaction.done and transaction.rolled_back is rolled_back
        ]
        return messages_for(sink, transactions, self.settings.routes)


def run(messages: int) -> dict[str, Totals]:
    """Run the whole demo with this number of messages, including those that are rolled back.

    Returns:
        The totals by sink.

    Raises:
        RelayError: the numbers do not add up, or a step failed.
    """
    click.echo("starting PostgreSQL, Redis, Kafka (librdkafka's mock cluster) and SQS (moto)")
    started_at = time.monotonic()
    with ExitStack() as stack:
        scene = Scene(stack, messages)
        click.echo(
            f"ready after {time.monotonic() - started_at:.1f} s: 2 relays, {len(scene.transactions)} transactions"
        )
        _play(scene)
        totals = _add_up(scene)
        click.echo("\nSecond act: a table queue migrates gradually to a stream, and then rolls back.")
        cutover.play(scene.database, scene.servers.database, scene.settings, scene.redis)
        code = end(scene.survivor.process)
        if code:
            raise RelayError(f"{scene.survivor.name} ended with {code} when it was asked to stop")
    return totals


def _add_up(scene: Scene) -> dict[str, Totals]:
    click.echo("counting the messages in each broker")
    totals_by_sink = {
        sink: add_up(broker.ids(), scene.messages(sink), scene.messages(sink, rolled_back=True))
        for sink, broker in scene.brokers.items()
    }
    report({scene.brokers[sink].title: totals for sink, totals in totals_by_sink.items()})
    ids_in_all_brokers = set.intersection(*(set(scene.messages(sink)) for sink in totals_by_sink))
    click.echo(
        f"It adds up: {len(ids_in_all_brokers):,} messages, each inserted once, "
        f"are in all {len(totals_by_sink)} brokers."
    )
    return totals_by_sink


def _play(scene: Scene) -> None:
    """Write the planned transactions, kill the victim relay half-way, and show the progress until the outbox is empty,
    or until `DELIVERY_TIMEOUT_S` after the last planned write."""
    committed = [transaction for transaction in scene.transactions if not transaction.rolled_back]
    totals = {WRITTEN: sum(len(transaction.messages) for transaction in committed)}
    totals |= {
        broker.title: len(messages_for(sink, committed, scene.settings.routes))
        for sink, broker in scene.brokers.items()
    }
    half = len(scene.transactions) // 2
    deadline = time.monotonic() + scene.transactions[-1].at + DELIVERY_TIMEOUT_S

    def watch(busy: Callable[[], bool], sinks: Collection[str]) -> None:
        """Show the progress until the writers are done and nothing waits for these sinks."""
        while time.monotonic() < deadline:
            scene.survivor.check()
            drained = not busy() and is_drained(scene.database, list(sinks))
            written = sum(len(transaction.messages) for transaction in committed if transaction.done)
            show({WRITTEN: written} | {broker.title: broker.count() for broker in scene.brokers.values()})
            if drained:
                return
            time.sleep(POLL_INTERVAL_S)
        _print(f"the queue was not empty {DELIVERY_TIMEOUT_S:g} s after the last message was due")

    with _display(totals) as show:
        with writing(scene.servers.database, scene.transactions[:half]) as busy:
            watch(busy, KILL_ON_CLAIM_SINKS)
        with ExitStack() as second_half:
            with _force_victim_to_claim(scene):
                busy = second_half.enter_context(writing(scene.servers.database, scene.transactions[half:]))
                claimed_counts = scene.victim.kill_while_claiming(KILL_ON_CLAIM_SINKS, scene.database)
            _report_kill(scene, claimed_counts)
            watch(busy, scene.brokers)


@contextmanager
def _force_victim_to_claim(scene: Scene) -> Iterator[None]:
    """Suspend the surviving relay and Redis' writes during a `with` block, so that the relay to be killed claims the
    next batch for Redis and cannot finish it.

    A batch takes milliseconds, and a short demo has few batches. Without this pause, the relay would often be killed
    while it has no claim.
    """
    scene.victim.check()
    with scene.survivor.stopped():
        scene.redis.client_pause(cutover.REDIS_PAUSE_MS, all=False)
        try:
            yield
        finally:
            scene.redis.client_unpause()


def _report_kill(scene: Scene, claimed_counts: Mapping[str, int]) -> None:
    claims_text = ", ".join(
        f"{number:,} messages for {scene.brokers[sink].title}" for sink, number in sorted(claimed_counts.items())
    )
    if claims_text:
        _print(f"{scene.victim.name} killed with SIGKILL while it held {claims_text}")
        _print(f"{scene.survivor.name} takes over those messages when their leases expire")
    else:
        _print(f"{scene.victim.name} killed with SIGKILL between two batches: this run shows no take-over")


def _print(text: str) -> None:
    """Print a line above the progress bars. rich replaces `sys.stdout` to do that, and click would bypass it."""
    click.echo(text, file=sys.stdout)


@contextmanager
def _display(totals: Mapping[str, int]) -> Iterator[Callable[[Mapping[str, int]], None]]:
    """Yield a function that shows progress towards `totals`: as bars on a terminal, as a line a second in a pipe."""
    columns = (TextColumn("{task.description:<15}"), BarColumn(), MofNCompleteColumn(), TimeElapsedColumn())
    bars = Progress(*columns)
    tasks = {name: bars.add_task(name, total=total) for name, total in totals.items()}
    started_at = time.monotonic()
    printed_at = -PRINT_INTERVAL_S
    printed: Mapping[str, int] = {}

    def draw(numbers: Mapping[str, int]) -> None:
        for name, number in numbers.items():
            bars.update(tasks[name], completed=number)

    def print_line(numbers: Mapping[str, int]) -> None:
        nonlocal printed, printed_at
        seconds = time.monotonic() - started_at
        if numbers != printed and (seconds - printed_at >= PRINT_INTERVAL_S or numbers == totals):
            counts = (f"{name} {number:,}/{totals[name]:,}" for name, number in numbers.items())
            click.echo(f"{seconds:5.1f} s  {', '.join(counts)}")
            printed = numbers
            printed_at = seconds

    if sys.stdout.isatty():
        with bars:
            yield draw
    else:
        yield print_line
