"""The pushes of one batch, packed as arguments of `fence.lua`."""

from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import cached_property
from typing import Final

from sinks.base import ARRIVED, DELIVERED, Batch, Message, Outcome, Reject, Retry, Unsendable
from sinks.key_order import BatchOutcomes
from sinks.redis.connection import Argument, bulks
from sinks.redis.errors import BEFORE, outcome_of

MAX_PER_COMMAND: Final = 1000
"""The maximum number of messages in one Redis command, and of headers in a stream entry.

Sidekiq uses the same batch size, and Lua can pass only about 8,000 arguments to a function.
"""


class _TooLarge(Unsendable):
    """An argument is longer than Redis takes."""


def check_size(data: bytes, limit: int) -> None:
    """Raise `Unsendable` if `data` exceeds `limit` bytes. Otherwise the server would close the connection, which looks
    like an outage.
    """
    if len(data) > limit:
        raise _TooLarge(f"too large: {len(data)} bytes, and this Redis takes {limit} (proto-max-bulk-len)")


class Command:
    """The fixed part of a Redis command that pushes messages, such as `LPUSH key`, encoded as arguments of `fence.lua`.

    Args:
        key: the Redis key that the command pushes to.
        command: the command's name and arguments, without those of the messages.
        prerequisite: another command that must succeed first.
        variadic: True if the command takes several messages at once.
    """

    __slots__ = ("arguments", "key", "packed", "variadic")

    def __init__(
        self, key: str, *command: Argument, prerequisite: Sequence[Argument] = (), variadic: bool = False
    ) -> None:
        condition: list[Argument] = [len(prerequisite), *prerequisite, 0, 0, 0] if prerequisite else []
        arguments = [*condition, len(command), *command]
        self.key = key
        self.variadic = variadic
        self.packed = bulks(arguments)
        self.arguments = len(arguments)


Push = tuple[Command, bytes, int]
"""How to push one message: the command, the message's own arguments encoded in RESP, and their number."""


@dataclass(slots=True)
class _Group:
    """Messages that have the same command, and `width` arguments each."""

    command: Command
    width: int
    one_call_per_message: bool
    ids: list[int]
    packed: list[bytes]


class Part:
    """The pushes of one script call: a whole batch, or in a cluster the messages for one slot."""

    def __init__(
        self, groups: Sequence[_Group], refused: Sequence[int], key_numbers: Mapping[int, int] | None, ledger: str
    ) -> None:
        self.ledger = ledger
        self.ids = [message_id for group in groups for message_id in group.ids]
        """The ids of the messages to push, in order."""
        self.refused = refused
        """The ids of messages that are not pushed, because they are withdrawn, cannot be encoded, or follow such a
        message of their key."""
        self.key_numbers = [key_numbers[message_id] for message_id in self.ids] if key_numbers is not None else []
        """For each of `ids`, a number that stands for the message's key, or 0 if it has none.

        Empty for an unordered sink.
        """
        self.keys = list(dict.fromkeys(group.command.key for group in groups))
        """The Redis keys that are pushed to."""
        self.packed: list[bytes] = []
        self.arguments = 0
        for group in groups:
            count = len(group.ids)
            self.packed += [
                group.command.packed,
                bulks([count, group.width, int(group.one_call_per_message)]),
                *group.packed,
            ]
            self.arguments += group.command.arguments + 3 + count * group.width


class Plan:
    """The Redis commands that push one batch, and the outcomes of the messages that are not pushed.

    `push` encodes one message. Messages share a Redis command where possible. If `ordered` is true, each message gets
    its own command, in id order. `ledger` is the result of `RedisSink.ledger_argument`.
    """

    def __init__(self, batch: Batch, push: Callable[[Message], Push], *, ordered: bool, ledger: str) -> None:
        self.ledger = ledger
        self.positions: dict[int, str] = {}
        """The id of each message's stream entry, by `Message.id`. `outcomes` fills it in, if the batch has receipts."""
        self.refused: dict[int, Outcome] = {}
        """The outcomes of the messages that are not pushed at all, by id."""
        self._withdrawn: dict[int, str] = {}
        """The destinations of withdrawn messages, by id: an earlier claim may have pushed them there."""
        self._groups: list[_Group] = []
        messages = batch.messages
        if batch.withdrawn:
            self._withdraw([message for message in messages if message.id in batch.withdrawn], push)
            messages = [message for message in messages if message.id not in batch.withdrawn]
        self._group_pushes(messages, push, ordered)
        self._key_numbers = _number_keys(messages) if ordered else None

    def whole(self) -> Part:
        return Part(self._groups, list(self.refused), self._key_numbers, self.ledger)

    def parts(self, slot_of: Callable[[str], int]) -> dict[int, Part]:
        """Split the plan by cluster slot.

        A withdrawn message goes to its destination's slot. Other refused messages are left out.
        """
        groups: defaultdict[int, list[_Group]] = defaultdict(list)
        for group in self._groups:
            groups[slot_of(group.command.key)].append(group)
        withdrawn: defaultdict[int, list[int]] = defaultdict(list)
        for message_id, key in self._withdrawn.items():
            withdrawn[slot_of(key)].append(message_id)
        slots = groups | withdrawn
        return {slot: Part(groups[slot], withdrawn[slot], self._key_numbers, self.ledger) for slot in slots}

    def outcomes(self, statuses: Mapping[int, str]) -> dict[int, Outcome]:
        """Convert the statuses that `FenceScript.run` returns into outcomes, both by `Message.id`.

        Also stores the ids of stream entries in `positions`.
        """
        return {message_id: self._outcome(message_id, status) for message_id, status in statuses.items()}

    def _outcome(self, message_id: int, status: str) -> Outcome:
        if status == BEFORE:
            return ARRIVED
        if status.startswith("AT "):
            self.positions[message_id] = status.removeprefix("AT ")
            return DELIVERED
        if message_id in self.refused:
            return self.refused[message_id]
        return outcome_of(status, self.destination(message_id))

    def destination(self, message_id: int) -> str:
        """Return the Redis key that a message is pushed to."""
        return self._destinations.get(message_id) or self._withdrawn.get(message_id, "")

    @cached_property
    def _destinations(self) -> dict[int, str]:
        return {message_id: group.command.key for group in self._groups for message_id in group.ids}

    def _withdraw(self, messages: Sequence[Message], push: Callable[[Message], Push]) -> None:
        for message in messages:
            self.refused[message.id] = Reject("given up")
            # A message that cannot be encoded now was never pushed, so it has no mark to check.
            with suppress(Exception):
                self._withdrawn[message.id] = push(message)[0].key

    def _group_pushes(self, messages: Sequence[Message], push: Callable[[Message], Push], ordered: bool) -> None:
        groups: dict[Command, _Group] = {}
        outcomes = BatchOutcomes(messages, ordered=ordered)
        for position in outcomes.undecided():
            message = messages[position]
            try:
                command, packed, width = push(message)
            except Unsendable as error:
                outcomes[position] = Reject(str(error), too_large=isinstance(error, _TooLarge))
                continue
            except Exception as error:  # noqa: BLE001 - one message's error must not stop the rest of the batch
                # Report only the exception's class, because its text may quote the message's data.
                outcomes[position] = Retry(f"the message could not be encoded: {type(error).__name__}")
                continue
            group = groups.get(command)
            if group is None or group.width != width or len(group.ids) == MAX_PER_COMMAND:
                if ordered:
                    groups.clear()  # A message that joined an earlier group would overtake this one.
                group = groups[command] = _Group(command, width, ordered or not command.variadic, [], [])
                self._groups.append(group)
            group.ids.append(message.id)
            group.packed.append(packed)
        message_outcomes = zip(messages, outcomes, strict=True)
        self.refused |= {message.id: outcome for message, outcome in message_outcomes if outcome is not None}


def _number_keys(messages: Sequence[Message]) -> dict[int, int]:
    """Number the distinct keys of the messages from 1. Return each message's number by its id; 0 if it has no key."""
    numbers: dict[str | None, int] = {None: 0}
    return {message.id: numbers.setdefault(message.key, len(numbers)) for message in messages}
