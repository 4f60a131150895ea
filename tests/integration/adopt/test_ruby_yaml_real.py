"""Whatever job data Delayed Job's own Ruby writes as YAML is read as that Ruby's JSON library would have written it.

Texts that look like numbers, dates, symbols, markers of YAML or several lines are where two YAML libraries disagree; so
could be numbers in Ruby's notation, and keys.
"""

from __future__ import annotations

import json
import random
import struct
from collections.abc import Iterator
from typing import Any

import pytest

from relay.adopt.libraries.delayed_job import WRAPPER
from relay.adopt.libraries.ruby.ruby_yaml import read_object
from tests.servers.delayed_job import Shop, every_delayed_job, shop_at

pytestmark = every_delayed_job

PARTS = [
    *("0123456789+-.:,_eExX~!&*#|>'\"%@`?=<[]{}\\/ \n\t\r\0\x07\x7f\x85\u2028\ufeff"),
    *(
        "é",
        "😀",
        "true",
        "null",
        "y",
        "N",
        "on",
        "inf",
        "nan",
        "2026-02-28",
        "12:30",
        "1e5",
        "0x1f",
        "<<",
        "---",
        "...",
    ),
    *("!ruby/object:", "# ", "- ", ": ", "a", "word ", "\n\n", "  "),
]


@pytest.fixture
def shop(suite: str, database_url: str) -> Iterator[Shop]:
    with shop_at(suite, database_url, "redis://127.0.0.1:1") as shop:
        yield shop


def any_text(dice: random.Random) -> str:
    return "".join(dice.choices(PARTS, k=dice.choice([0, 1, 1, 2, 3, 5, 8, 60])))


def any_number(dice: random.Random) -> float:
    """One that JSON can write."""
    (number,) = struct.unpack("d", dice.randbytes(8))
    return number if abs(number) < float("inf") else 0.0


def any_data(dice: random.Random, deep: int = 0) -> Any:
    sort = dice.randrange(7 if deep > 4 else 9)
    if sort < 3:
        return any_text(dice)
    if sort == 3:
        return dice.choice([None, True, False])
    if sort == 4:
        return dice.randint(-(10 ** dice.randrange(1, 40)), 10 ** dice.randrange(1, 40))
    if sort == 5:
        return any_number(dice)
    if sort == 6:
        return dice.choice([0.1, 1e16, 1e-7, -0.0, 123456789.5])
    if sort == 7:
        return [any_data(dice, deep + 1) for _ in range(dice.randrange(4))]
    return {any_text(dice): any_data(dice, deep + 1) for _ in range(dice.randrange(4))}


@pytest.mark.long
def test_data_is_read_as_ruby_meant_it(shop: Shop) -> None:
    dice = random.Random(20)
    documents = [{"arguments": [any_data(dice) for _ in range(3)]} for _ in range(3000)]
    for (text, meant), document in zip(shop.handlers(documents), documents, strict=True):
        found = read_object(text, WRAPPER).attributes["job_data"]
        assert repr(found) == repr(json.loads(meant)), text
        assert found == document
