"""A sink in the test's own process that refuses chosen messages, and notes what it was given."""

from collections import Counter

from sinks.base import DELIVERED, Sink, SinkConfig, SinkOptions, SinkUnavailable
from sinks.key_order import BatchOutcomes


class Broker(Sink):
    """Gives messages of the kind "bad" a `refusal`. `then` it goes on, defers the rest, or fails the whole batch."""

    def __init__(self, refusal=None, then="goes on", names=lambda message: None, sole=None):
        super().__init__(SinkConfig("main", SinkOptions()))
        self.refusal, self.then, self.names, self.sole = refusal, then, names, sole
        self.ordered = False
        self.tries = Counter()
        self.accepted = []
        self.batches = []

    @property
    def sole_destination(self):
        return self.sole

    def destination(self, message):
        return self.names(message)

    def answer(self, message):
        return self.refusal if self.refusal and message.kind == "bad" else DELIVERED

    def send(self, batch):
        self.batches.append(batch)
        if self.then == "raises" and any(self.answer(one) != DELIVERED for one in batch.messages):
            self.tries.update(one.id for one in batch.messages)
            raise SinkUnavailable("the connection broke", unknown=True)
        outcomes = BatchOutcomes(batch.messages, ordered=self.ordered)
        for position in outcomes.undecided():
            if self.must_stop(batch):
                break
            message = batch.messages[position]
            self.tries[message.id] += 1
            outcomes[position] = outcome = self.answer(message)
            if outcome == DELIVERED:
                self.accepted.append(message.id)
            elif self.then == "stops":
                return outcomes.complete(outcome)
        return outcomes.complete()

    def must_stop(self, batch):
        return False
