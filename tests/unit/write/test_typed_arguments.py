"""Annotated arguments: what a job gets for what its caller passes, and what is refused."""

from __future__ import annotations

import asyncio
import enum
import functools
import inspect
import json
import subprocess
import sys
import threading
import warnings
from collections.abc import Mapping, Sequence  # noqa: F401 - for the annotations that are text
from dataclasses import dataclass, field
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from pathlib import Path
from typing import (
    TYPE_CHECKING,
    Annotated,  # noqa: F401
    Any,  # noqa: F401
    Generic,
    Literal,
    NamedTuple,
    NewType,
    NotRequired,
    Optional,
    TypedDict,
    TypeVar,
    Unpack,
)
from uuid import UUID, uuid4
from zoneinfo import ZoneInfo

import pydantic
import pydantic.v1
import pytest

import relay
from relay import InvalidMessage
from relay.jobs import JobFailure, Message, job
from sinks.local.definition import Misfit
from tests.harness import typed_jobs
from tests.harness.typed_jobs import Status, message_of

if TYPE_CHECKING:
    import datetime as dt  # noqa: F401
    from uuid import UUID as Id

    from not_installed import Stub

    Ids = list[Id]

ID = UUID(int=7)
DAY = date(2026, 12, 30)
SECRET = "4111-secret"
T = TypeVar("T")
OrderId = NewType("OrderId", UUID)
Nested = dict[str, "Nested | date"]
echo = functools.partial(typed_jobs.echo, namespace=globals())


class Level(enum.IntEnum):
    HIGH = 2


class Rights(enum.Flag):
    READ = 1
    WRITE = 2


class Planet(enum.Enum):
    EARTH = (6, 24)


@dataclass(frozen=True)
class Address:
    city: str
    since: date | None = None


@dataclass
class Abroad:
    city: str


@dataclass
class Tree:
    at: date
    children: list[Tree] = field(default_factory=list)


@dataclass
class Box(Generic[T]):  # noqa: UP046 - applications still have this form
    content: T


@dataclass
class Cat:
    sort: Literal["cat"] = "cat"


@dataclass
class Dog:
    sort: Literal["dog"] = "dog"


@dataclass
class Doubling:
    cents: int

    def __post_init__(self):
        self.cents *= 2


@dataclass
class Positive:
    amount: str

    def __post_init__(self):
        int(self.amount)


class Point(NamedTuple):
    x: Decimal
    y: int = 0


class Line(TypedDict):
    id: UUID
    due: NotRequired[date]


class Customer(pydantic.BaseModel, strict=True):
    id: UUID = pydantic.Field(alias="customerId")
    name: str = pydantic.Field("", serialization_alias="fullName")
    total: Decimal = Decimal(0)

    @pydantic.computed_field
    def label(self) -> str:
        return self.name


class Login(pydantic.BaseModel):
    password: pydantic.SecretStr


class Hiding(pydantic.BaseModel):
    note: str = pydantic.Field("", exclude=True)


class Open(pydantic.BaseModel, extra="allow"):
    pass


class Change(pydantic.BaseModel):
    name: str | None = None
    email: str | None = None
    id: UUID = pydantic.Field(default_factory=uuid4)
    _lock = pydantic.PrivateAttr(default_factory=threading.Lock)
    _author: str = ""

    def by(self, author):
        self._author = author
        return self


class OldChange(pydantic.v1.BaseModel):
    name: str | None = None
    email: str | None = None


class OldCustomer(pydantic.v1.BaseModel):
    id: UUID = pydantic.v1.Field(alias="customerId")


def through(function, *args, **kwargs):
    return function.handle(message_of(function.prepare(*args, **kwargs)))


ROUND_TRIPS = [
    ("UUID", ID, str(ID)),
    ("date", DAY, "2026-12-30"),
    ("time", time(9, 30), "09:30:00"),
    ("datetime", datetime(2026, 1, 2, 3, 4, 5, 6, UTC), "2026-01-02T03:04:05.000006+00:00"),
    ("date | datetime", datetime.fromisoformat("2026-01-02"), "2026-01-02T00:00:00"),
    ("datetime | date", DAY, "2026-12-30"),
    ("timedelta | Decimal", Decimal(10), "10"),
    ("time | date", DAY, "2026-12-30"),
    ("timedelta", timedelta(days=2, seconds=10), "P2DT10S"),
    ("timedelta", timedelta(microseconds=-1), "-PT0.000001S"),
    ("timedelta", timedelta(0), "PT0S"),
    ("Decimal", Decimal("10.50"), "10.50"),
    ("Path", Path("/a/b"), "/a/b"),
    ("Status", Status.PAID, "paid"),
    ("Level", Level.HIGH, 2),
    ("Rights", Rights.READ | Rights.WRITE, 3),
    ("Planet", Planet.EARTH, "EARTH"),
    ("Literal[Status.PAID]", Status.PAID, "paid"),
    ("Address", Address("Bern", DAY), {"city": "Bern", "since": "2026-12-30"}),
    ("Tree", Tree(DAY, [Tree(DAY)]), {"at": "2026-12-30", "children": [{"at": "2026-12-30", "children": []}]}),
    ("Box[UUID]", Box(ID), {"content": str(ID)}),
    ("Cat | Dog", Dog(), {"sort": "dog"}),
    (Optional[UUID], ID, str(ID)),  # noqa: UP045
    ("str | UUID", ID, str(ID)),
    ("list[Decimal | int | None]", [Decimal(1), 1, None], ["1", 1, None]),
    ("Sequence[OrderId]", [ID], [str(ID)]),
    ("tuple[date, float]", (DAY, 1.5), ["2026-12-30", 1.5]),
    ("tuple[int, ...]", (1, 2), [1, 2]),
    ("frozenset[int]", frozenset({2, 1}), [1, 2]),
    ("set[Status]", {Status.PAID}, ["paid"]),
    ("dict[int, int]", {1: 100}, {"1": 100}),
    ("Mapping[UUID, list[date]]", {ID: [DAY]}, {str(ID): ["2026-12-30"]}),
    ("dict[Level, bool]", {Level.HIGH: True}, {"2": True}),
    ("Nested", {"a": {"b": DAY}}, {"a": {"b": "2026-12-30"}}),
    ("Annotated[UUID, 'any']", ID, str(ID)),
    ("Point", Point(Decimal(1), 2), ["1", 2]),
    ("Line", {"id": ID}, {"id": str(ID)}),
    ("Ids", [ID], [str(ID)]),
    ("dt.date", DAY, "2026-12-30"),
    ("Customer", Customer(customerId=ID), {"customerId": str(ID), "fullName": "", "total": "0"}),
    ("list[Customer]", [Customer(customerId=ID, name="A")], [{"id": str(ID), "name": "A", "total": "0"}]),
    ("pydantic.HttpUrl", pydantic.HttpUrl("https://example.com/"), "https://example.com/"),
    ("OldCustomer", OldCustomer(customerId=ID), {"customerId": str(ID)}),
]


@pytest.mark.parametrize(("annotation", "value", "written"), ROUND_TRIPS, ids=[str(one[0]) for one in ROUND_TRIPS])
def test_an_argument_arrives_as_its_type_and_its_payload_is_plain_json(annotation, value, written):
    function = echo(annotation)
    assert json.dumps(function.prepare(value).args) == json.dumps({"value": written})
    assert repr(through(function, value)) == repr(value)
    # As SQL or a schedule writes it.
    assert repr(echo(annotation, typed=True).handle(Message.build("any", [written]))) == repr(value)
    assert function.handle(Message.build("any", {"value": written}, headers={"relay.typed": "*"})) == value


@pytest.mark.parametrize(("annotation", "value", "written"), ROUND_TRIPS, ids=[str(one[0]) for one in ROUND_TRIPS])
def test_plain_json_follows_the_annotation_unless_the_job_declines(annotation, value, written):
    function, message = echo(annotation), Message.build("any", [written])
    expected = written if annotation == "str | UUID" else value
    assert function.prepare(written).headers is None
    assert repr(through(function, written)) == repr(function.handle(message)) == repr(expected)
    assert repr(echo(annotation, typed=False).handle(message)) == repr(written)


@pytest.mark.parametrize("typed", [None, True])
@pytest.mark.parametrize(
    ("annotation", "written", "value"),
    [
        ("int", "19", 19),
        ("int", 2.0, 2),
        ("int | None", "-19", -19),
        ("int | str", "19", "19"),
        ("float", "1.5", 1.5),
        ("float", 2, 2),
        ("str", 42, "42"),
        ("str", None, None),
        ("bool", 0, False),
        ("dict[str, list[int]]", {"a": ["1", 2]}, {"a": [1, 2]}),
        ("Positive", {"amount": 7}, Positive("7")),
        ("threading.Thread", 1.5, 1.5),
    ],
)
def test_a_scalar_is_converted_if_nothing_is_lost(annotation, written, value, typed):
    function = echo(annotation, typed=typed)
    assert repr(through(function, written)) == repr(function.handle(Message.build("any", [written]))) == repr(value)


@pytest.mark.parametrize(
    ("annotation", "written"),
    [
        ("int", SECRET),
        ("int", 1.5),
        ("int | None", "1.5"),
        ("float", "nan"),
        ("bool", "false"),
        ("str", [SECRET]),
        ("list[str]", SECRET),
        ("list[int]", (SECRET,)),
        ("Decimal", SECRET),
    ],
)
def test_a_value_that_does_not_fit_is_refused_or_fails(annotation, written):
    with pytest.raises(InvalidMessage) as refused:
        echo(annotation).prepare(written)
    with pytest.raises(JobFailure) as failed:
        echo(annotation).handle(Message.build("any", [written]))
    assert not isinstance(failed.value, Misfit)
    for error in (refused.value, failed.value):
        assert (" value" in str(error), SECRET in str(error)) == (True, False)


@pytest.mark.parametrize("annotation", ["Stub", "list[Stub]", list["Stub"], "Path | str | list[str]", "Any"])
def test_json_that_no_annotation_contradicts_arrives_as_it_is(annotation):
    assert through(echo(annotation), ["a/../b"]) == ["a/../b"]


def test_a_fraction_that_a_float_would_lose_is_no_int():
    message = Message.build("any", [])
    message.data = b"[9007199254740992.5]"
    with pytest.raises(JobFailure):
        echo("int").handle(message)


def test_an_object_that_an_earlier_release_has_written_unchecked_arrives():
    message = Message.build("any", {"value": ["1", 1.5]}, headers={"relay.typed": "value"})
    assert echo("Point").handle(message) == Point(Decimal(1), 1.5)


def test_each_argument_of_one_call_follows_its_annotation():
    @job
    def ship(order: UUID, day: date, weight=0.0, conn: Stub = None, **more: Decimal):
        return order, day, weight, more

    call = ship.prepare(str(ID), DAY, 1.5, **{"a,ö": Decimal(1), "b": "2"})
    assert call.headers == {"relay.typed": "day,a%2C%C3%B6"}
    assert repr(ship.handle(message_of(call))) == repr((ID, DAY, 1.5, {"a,ö": Decimal(1), "b": Decimal(2)}))
    assert type(ship.handle(message_of(call))[2]) is float


def test_unpacked_keywords_local_classes_and_wrapped_functions():
    @dataclass
    class Local:
        id: UUID

    @job
    @passing_on
    async def ship(first: Local, **line: Unpack[Line]):
        return first, line

    assert asyncio.run(through(ship, Local(ID), id=ID, due=DAY)) == (Local(ID), {"id": ID, "due": DAY})


def test_a_time_in_a_repeated_hour_keeps_its_instant():
    late = datetime(2026, 10, 25, 2, 30, fold=1, tzinfo=ZoneInfo("Europe/Berlin"))
    assert through(echo("datetime"), late) == datetime(2026, 10, 25, 1, 30, tzinfo=UTC)


@pytest.mark.parametrize(
    ("annotation", "text", "value"),
    [
        ("Decimal", "12345678901234567890.10", Decimal("12345678901234567890.10")),
        ("timedelta", "1.5", timedelta(seconds=1.5)),
        ("timedelta", '"2 days 01:00:00"', timedelta(days=2, hours=1)),
        ("timedelta", '"PT1H30M"', timedelta(minutes=90)),
        ("datetime", '"2026-01-02 03:00:00Z"', datetime(2026, 1, 2, 3, tzinfo=UTC)),
        ("UUID", "null", None),
    ],
)
def test_what_other_languages_write(annotation, text, value):
    message = Message.build("any", None)
    message.data = f'{{"value": {text}}}'.encode()
    assert repr(echo(annotation, typed=True).handle(message)) == repr(value)


def cyclic():
    tree = Tree(DAY)
    tree.children.append(tree)
    return tree


@pytest.mark.parametrize(
    ("annotation", "value", "path"),
    [
        (None, ID, "value"),
        ("dict[str, Any]", {SECRET: ID}, "value[…]"),
        ("Stub", ID, "value"),
        ("date", datetime.now(UTC), "value"),
        ("list[UUID | str]", [ID, str(ID)], "value[…]"),
        ("Address | Abroad", Abroad(SECRET), "value"),
        ("Address", Address("Bern", SECRET), "value.since"),
        ("Address", type("Sub", (Address,), {})(SECRET), "value"),
        ("Box[dict]", Box({1: SECRET}), "value.content"),
        ("Doubling", Doubling(1), "value.cents"),
        ("Login", Login(password=SECRET), "value.password"),
        ("pydantic.SecretStr", pydantic.SecretStr(SECRET), "value"),
        ("Hiding", Hiding(note=SECRET), "value.note"),
        ("Change", Change().by(SECRET), "value._author"),
        ("Open", Open(more=ID), "value.more"),
        ("Tree", cyclic(), "value"),
    ],
)
def test_what_would_arrive_changed_is_refused_by_name(annotation, value, path):
    with pytest.raises(InvalidMessage) as raised:
        echo(annotation).prepare(value)
    assert f" {path}: " in str(raised.value)
    assert SECRET not in str(raised.value)


@pytest.mark.parametrize("annotation", [None, "dict", "dict[str, int]", "dict[int | str, int]"])
def test_keys_that_no_annotation_restores_are_named(annotation):
    with pytest.warns(FutureWarning, match="value") as caught:
        assert through(echo(annotation), {1: 100}) == {"1": 100}
    assert [Path(one.filename).name for one in caught] == [Path(__file__).name]
    with pytest.raises(InvalidMessage, match="value"):
        echo(annotation, typed=True).prepare({1: 100})


@pytest.mark.parametrize(("annotation", "value"), [(None, (1, 2)), ("list[str]", ("a",)), ("Stub", (1,))])
def test_a_tuple_that_was_a_list_stays_one(annotation, value):
    assert (through(echo(annotation), value), echo(annotation).prepare(value).headers) == (list(value), None)


def test_a_json_default_serves_only_what_no_annotation_converts():
    relay.set_json_default(str)
    with warnings.catch_warnings(action="error"):
        assert through(echo("UUID"), ID) == through(echo("UUID", typed=True), str(ID)) == ID
        for function in (echo("UUID", typed=False), echo("str"), echo(None)):
            assert (function.prepare(ID).args, function.prepare(ID).headers) == ({"value": ID}, None)


def test_a_header_that_is_passed_on_converts_nothing():
    function = echo("UUID | str")
    assert through(function.using(headers=function.prepare(ID).headers), str(ID)) == str(ID)


@pytest.mark.parametrize(
    ("annotation", "raw", "path", "waits"),
    [
        ("UUID", SECRET, "value", False),
        ("dict[str, date]", {SECRET: SECRET}, "value[…]", False),
        ("Decimal", True, "value", False),
        ("timedelta", 1e300, "value", False),
        ("Positive", {"amount": SECRET}, "value", False),
        ("Customer", {"customerId": SECRET}, "value.id", False),
        ("Status | None", SECRET, "value", True),
        ("Address", {"city": "Bern", SECRET: 1}, "value", True),
        ("Tree", {"at": "2026-12-30", "children": [{}]}, "value.children[…]", True),
        ("Cat | Dog", {"sort": SECRET}, "value.sort", True),
        ("Customer", {"name": SECRET}, "value.id", True),
        ("OldCustomer", {"name": SECRET}, "value.id", True),
    ],
)
def test_a_payload_that_cannot_be_converted_is_named_without_its_value(annotation, raw, path, waits):
    with pytest.raises(JobFailure) as raised:
        echo(annotation).handle(Message.build("any", {"value": raw}))
    assert (f" {path}: " in str(raised.value), SECRET in str(raised.value)) == (True, False)
    assert (isinstance(raised.value, Misfit), raised.value.__suppress_context__) == (waits, True)


def test_a_value_that_another_version_has_converted_waits():
    with pytest.raises(Misfit):
        echo("date").handle(message_of(echo("datetime").prepare(datetime.now(UTC))))


@pytest.mark.parametrize("model", [Change, OldChange])
def test_a_model_s_unset_fields_stay_unset(model):
    changes = [model(name="new"), model(email=None), model()]
    call = echo(list[model]).prepare(changes)
    arrived = echo(list[model]).handle(message_of(call))
    dump = model.model_dump if model is Change else model.dict
    assert [dump(one, exclude_unset=True) for one in arrived] == [{"name": "new"}, {"email": None}, {}]
    assert list(map(dump, arrived)) == list(map(dump, changes))
    # Earlier releases find the name, and every field.
    assert (call.headers["relay.typed"].split(",")[0], call.args["value"][0]["email"]) == ("value", None)


def test_a_model_that_an_earlier_release_has_written_arrives():
    written = {"value": {"name": "new", "email": None, "id": str(ID)}}
    arrived = echo("Change").handle(Message.build("any", written, headers={"relay.typed": "value"}))
    assert arrived.model_dump(exclude_unset=True) == {"name": "new", "email": None, "id": ID}


@pytest.mark.parametrize("library", [pydantic, pydantic.v1])
def test_a_field_that_the_worker_s_model_lacks_makes_only_a_passed_model_wait(library):
    old = library.create_model("Refund", order_id=(int, ...))
    new = library.create_model("Refund", order_id=(int, ...), only_cents=(int, 0))
    message = message_of(echo(new).prepare(new(order_id=7, only_cents=500)))
    for annotation in (old, old | None, old | dict):
        with pytest.raises(Misfit):
            echo(annotation).handle(message)
    typed, written = echo(old, typed=True), {"order_id": 7, "of_no_interest": 1}
    with pytest.raises(Misfit):
        typed.handle(message_of(echo(new, typed=True).prepare(new(order_id=7, only_cents=500))))
    of_earlier_release = Message.build("any", {"value": written}, headers={"relay.typed": "value"})
    assert through(typed, written) == typed.handle(of_earlier_release) == old(order_id=7)


def test_a_renamed_field_whose_old_name_is_an_alias_does_not_wait():
    field = pydantic.Field("", validation_alias=pydantic.AliasChoices("city", "town"))
    old, new = pydantic.create_model("Place", town=(str, "")), pydantic.create_model("Place", city=(str, field))
    for town in ("Bern", ""):
        assert echo(new).handle(message_of(echo(old).prepare(old(town=town)))).city == town


def test_a_new_member_does_not_arrive_as_the_text_of_its_union():
    newer = enum.Enum("Status", {"OPEN": "open"})
    with pytest.raises(Misfit):
        echo("Status | str").handle(message_of(echo(newer).prepare(newer.OPEN)))


def test_a_member_whose_value_is_none_arrives():
    answer = enum.Enum("Answer", {"UNKNOWN": None})
    assert through(echo(answer), answer.UNKNOWN) is answer.UNKNOWN


@pytest.mark.parametrize("decorate", [dataclass, pydantic.dataclasses.dataclass])
def test_a_value_that_its_class_refuses_by_now_fails_and_does_not_wait(decorate):
    in_stock = {"book"}

    @decorate
    class Order:
        item: str

        def __post_init__(self):
            assert self.item in in_stock

    function = echo(Order | None)
    message = message_of(function.prepare(Order("book")))
    in_stock.clear()
    with pytest.raises(JobFailure) as raised:
        function.handle(message)
    assert not isinstance(raised.value, Misfit)


@pytest.mark.parametrize(("annotation", "waits"), [(pydantic.PastDate, False), (int, True)])
def test_a_model_waits_for_another_type_but_not_for_another_time(annotation, waits):
    caller, worker = (pydantic.create_model("Offer", until=(one, ...)) for one in (date, annotation))
    with pytest.raises(JobFailure) as raised:
        echo(worker).handle(message_of(echo(caller).prepare(caller(until=date.max))))
    assert isinstance(raised.value, Misfit) == waits


def passing_on(function):
    @functools.wraps(function)
    async def awaiting(*args, **kwargs):
        return await function(*args, **kwargs)

    @functools.wraps(function)
    def calling(*args, tenant=None, **kwargs):
        return function(*args, **kwargs)

    return awaiting if inspect.iscoroutinefunction(function) else calling


def test_arguments_that_do_not_fit_are_found_below_a_decorator():
    @job
    @passing_on
    async def awaited(number):
        return number + 1

    plain = job(passing_on(lambda number: number + 1))
    assert plain.handle(Message.build("any", {"number": 1, "tenant": 2})) == 2
    for run in (plain.handle, lambda message: asyncio.run(awaited.handle(message))):
        with pytest.raises(Misfit, match="1 unknown"):
            run(Message.build("any", {"number": 1, "new": 2}))
        with pytest.raises(TypeError):
            run(Message.build("any", {"number": ""}))


def test_conversion_needs_only_the_standard_library():
    program = """
from datetime import timedelta
from relay.jobs import Message, job
def wait(time: timedelta): print(time)
call = job(wait).prepare(timedelta(hours=1))
job(wait).handle(Message.build("wait", call.args, headers=call.headers))"""
    root = Path(__file__).parents[3]
    done = subprocess.run([sys.executable, "-S", "-c", program], cwd=root, capture_output=True, text=True, check=False)
    assert done.stdout == "1:00:00\n", done.stderr
