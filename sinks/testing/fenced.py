"""The contract suite's part for sinks with a fence, such as those in Redis."""

import pytest

from sinks.base import DELIVERED, ClaimRevoked, Delivered, Reject
from sinks.testing.contract import SinkContract
from sinks.testing.messages import batch, message


class FencedSinkContract(SinkContract):
    """The additional tests for a fenced sink: one whose broker refuses a stale sender."""

    fenced = True

    def test_same_token_answers_the_same_and_sends_nothing(self) -> None:
        same_batch = batch([message(1), self.unsendable(message(2)), message(3)])
        with self.opened() as first, self.opened() as second:
            outcomes = list(first.send(same_batch))
            assert list(second.send(same_batch)) == list(first.send(same_batch)) == outcomes
        self.assert_arrived(same_batch.messages[::2])

    def test_claim_after_one_that_delivered_sends_only_the_rest(self) -> None:
        first = batch([message(1), self.unsendable(message(2)), message(3)])
        retries = [msg._replace(prior_tokens=(first.token,)) for msg in first.messages]
        with self.opened() as sink:
            sink.send(first)
            outcomes = sink.send(batch([*retries, message(4)]))
        assert [type(outcome) for outcome in outcomes] == [Delivered, Reject, Delivered, Delivered]
        assert len(self.arrived([*retries[::2], message(4)])) == 3

    @pytest.mark.parametrize("sent", [1, 3])
    def test_what_an_earlier_claim_withheld_is_sent(self, sent: int) -> None:
        claimed = [message(number) for number in range(1, 5)]
        first = batch(claimed[:sent], withheld=frozenset(msg.id for msg in claimed[sent:]))
        retries = [msg._replace(prior_tokens=(first.token,)) for msg in claimed]
        with self.opened() as sink, self.opened() as successor:
            sink.send(first)
            assert list(successor.send(batch(retries))) == [DELIVERED] * 4
        self.assert_arrived(claimed)

    def test_stalled_sender_is_refused(self) -> None:
        stalled = batch([message(1), message(2)])
        retries = [msg._replace(prior_tokens=(stalled.token,)) for msg in stalled.messages]
        with self.opened() as sink, self.opened() as zombie:
            assert list(sink.send(batch(retries))) == [DELIVERED] * 2
            with pytest.raises(ClaimRevoked):
                zombie.send(stalled)
        self.assert_arrived(stalled.messages)

    def test_any_of_several_earlier_claims_may_have_delivered(self) -> None:
        first = message(1)
        second = message(2)
        third = message(3)
        sent_batch = batch([first])
        stalled_batch = batch([second, third])
        retries = [
            first._replace(prior_tokens=(stalled_batch.token, sent_batch.token)),
            second._replace(prior_tokens=(stalled_batch.token,)),
            third,
        ]
        with self.opened() as sink:
            sink.send(sent_batch)
            assert list(sink.send(batch(retries))) == [DELIVERED] * 3
            with pytest.raises(ClaimRevoked):
                sink.send(stalled_batch)
        self.assert_arrived([first, second, third])

    def test_what_is_given_up_is_not_sent_and_cannot_arrive_later(self) -> None:
        stalled = batch([message(1), message(2)])
        first, second = (msg._replace(prior_tokens=(stalled.token,)) for msg in stalled.messages)
        with self.opened() as sink, self.opened() as zombie:
            given_up = batch([first, second, message(3)], withdrawn=frozenset({first.id}))
            assert [type(outcome) for outcome in sink.send(given_up)] == [Reject, Delivered, Delivered]
            with pytest.raises(ClaimRevoked):
                zombie.send(stalled)
        self.assert_arrived(given_up.messages[1:])

    def test_what_is_given_up_and_had_arrived_is_delivered(self) -> None:
        first = batch([message(1), message(2)])
        retries = [msg._replace(prior_tokens=(first.token,)) for msg in first.messages]
        with self.opened() as sink:
            sink.send(first)
            outcomes = list(sink.send(batch(retries, withdrawn=frozenset({retries[0].id}))))
        assert outcomes == [DELIVERED] * 2
        assert all(isinstance(outcome, Delivered) and outcome.before for outcome in outcomes)
        self.assert_arrived(first.messages)
