"""A seeded property test: a job gets exactly what was passed, or waits for a worker that has the caller's classes.

Each seed makes up nested models and dataclasses, a value of them, and the classes of another version.
"""

import dataclasses
import random
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from typing import NamedTuple
from uuid import UUID

import pydantic
import pytest

from sinks.local.definition import Misfit
from tests.harness.typed_jobs import Status, echo, message_of

SCALARS = {
    int: lambda chance: chance.randrange(-3, 10**12),
    str: lambda chance: chance.choice(["", "a", "ö,:"]),
    UUID: lambda chance: UUID(int=chance.getrandbits(128)),
    Decimal: lambda chance: Decimal(chance.randrange(10**20)).scaleb(-2),
    timedelta: lambda chance: timedelta(seconds=chance.randrange(10**6)),
    Status: lambda chance: Status.PAID,
    str | None: lambda chance: chance.choice([None, "text"]),
    datetime | date: lambda chance: chance.choice([date(2026, 1, 2), datetime(2026, 1, 2, 3, tzinfo=UTC)]),
}
CONTAINERS = {
    "one": (lambda inner: inner, lambda make, chance: make()),
    "optional": (lambda inner: inner | None, lambda make, chance: chance.choice([None, make()])),
    "list": (lambda inner: list[inner], lambda make, chance: [make() for _ in range(chance.randrange(4))]),
    "dict": (lambda inner: dict[str, inner], lambda make, chance: {key: make() for key in "za"[chance.randrange(3) :]}),
}


class Field(NamedTuple):
    content: object
    """A key of `SCALARS`, or the number of a later class."""
    container: str = "one"
    default: str | None = None
    """None, "fixed" or "random"."""


class Version:
    """The classes of one version. `plan` has, for each, whether it is a model, and its fields."""

    def __init__(self, plan, seed):
        self.plan, self.chance, self.classes = plan, random.Random(seed), {}
        for number in reversed(range(len(plan))):
            self.classes[number] = self._new_class(number, *plan[number])

    def _new_class(self, number, is_model, fields):
        declared = {}
        for name, field in fields.items():
            fixed, annotation = self._value(field), self.classes.get(field.content, field.content)
            defaults = {
                None: {},
                "fixed": {"default_factory": lambda fixed=fixed: fixed}
                if fixed.__hash__ is None
                else {"default": fixed},
                "random": {"default_factory": lambda field=field: self._value(field)},
            }
            new_field = pydantic.Field if is_model else dataclasses.field
            declared[name] = CONTAINERS[field.container][0](annotation), new_field(**defaults[field.default])
        if is_model:
            return pydantic.create_model(f"Class{number}", **declared)
        return dataclasses.make_dataclass(
            f"Class{number}", [(name, *one) for name, one in declared.items()], kw_only=True
        )

    def _value(self, field):
        def make():
            return (
                self.instance(field.content) if field.content in self.classes else SCALARS[field.content](self.chance)
            )

        return CONTAINERS[field.container][1](make, self.chance)

    def instance(self, number):
        fields = self.plan[number][1].items()
        given = {name: self._value(one) for name, one in fields if one.default is None or self.chance.random() < 0.5}
        return self.classes[number](**given)


def new_plan(chance):
    def field(number):
        is_nested = number < 2 and chance.random() < 0.5
        content = chance.randrange(number + 1, 3) if is_nested else chance.choice(list(SCALARS))
        return Field(content, chance.choice(list(CONTAINERS)), chance.choice([None, "fixed", "random"]))

    return [(chance.random() < 0.7, {name: field(number) for name in chance.sample("abcd", 3)}) for number in range(3)]


def described(value):
    """All that a job can see of a value, apart from the field `added`."""
    if isinstance(value, pydantic.BaseModel) or dataclasses.is_dataclass(value):
        fields = {name: described(one) for name, one in vars(value).items() if name != "added"}
        return type(value).__name__, fields, sorted(getattr(value, "model_fields_set", ()))
    if isinstance(value, list | dict):
        return (
            [described(one) for one in value]
            if isinstance(value, list)
            else [(key, described(value[key])) for key in value]
        )
    return type(value), value


def check(seed):
    chance = random.Random(seed)
    plan = new_plan(chance)
    caller = Version(plan, seed)
    passed = caller.instance(0)
    message = message_of(echo(caller.classes[0]).prepare(passed))
    number = chance.randrange(3)
    is_model, fields = plan[number]
    gone, is_used = chance.choice(list(fields)), f"'Class{number}'" in repr(described(passed))
    for change, changed, waits in (
        ("other defaults", fields, False),
        ("a new field with a default", fields | {"added": Field(int, default="fixed")}, False),
        ("a new field without one", fields | {"added": Field(int)}, is_used),
        ("a field less", {name: one for name, one in fields.items() if name != gone}, is_used),
    ):
        worker = Version([*plan[:number], (is_model, changed), *plan[number + 1 :]], -seed - 1)
        try:
            arrived = described(echo(worker.classes[0]).handle(message))
        except Misfit:
            arrived = None
        assert arrived == (None if waits else described(passed)), (seed, change)


@pytest.mark.one_case
@pytest.mark.parametrize("seeds", [range(60), range(60, 1000)], ids=["few", "many"])
def test_a_job_gets_what_was_passed_or_waits_for_its_version(seeds):
    for seed in seeds:
        check(seed)
