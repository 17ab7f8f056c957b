"""A step's result has the same classes in the first run and in a replay."""

from __future__ import annotations

import asyncio
from dataclasses import InitVar, dataclass, field, make_dataclass
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from functools import cached_property, partial
from http import HTTPStatus
from typing import TYPE_CHECKING, Literal, NamedTuple, TypedDict
from uuid import UUID
from zoneinfo import ZoneInfo

import pytest
from google.protobuf.struct_pb2 import ListValue, Value
from pydantic import BaseModel, ConfigDict, Field, HttpUrl, RootModel, SecretStr, field_validator

from agentbus._turns._codec import encode_outcome
from agentbus._turns._step_outcomes import ChangedResultType, decode_typed, encode_typed
from agentbus.errors import AgentBusError
from agentbus.storage.turns import step_in_pieces
from agentbus.testing import Simulation
from tests.entities.journal import simulated

from .banking import Bank, Payout, office, run

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Sequence

DAY = date(2027, 1, 2)


class Cabin(Enum):
    FIRST = 1


@dataclass(frozen=True, slots=True)
class Seat:
    row: int
    cabin: Cabin = Cabin.FIRST


@dataclass(frozen=True, slots=True)
class Berth(Seat):
    pass


@dataclass
class Booking:
    seats: Sequence[Seat]
    date: date | None = None
    earlier: Booking | None = None


@dataclass
class Page[T]:
    items: list[T]


@dataclass
class Fare:
    cents: int
    tax: InitVar[int]

    def __post_init__(self, tax):
        self.cents += tax
        self.is_taxed = True


class Leg(NamedTuple):
    day: date
    seat: Seat


class Plan(TypedDict):
    seat: Seat


class Invoice(BaseModel):
    model_config = ConfigDict(extra="allow", frozen=True)
    cents: int = Field(alias="euros")
    note: str = Field("", exclude=True)
    link: HttpUrl | None = None
    seat: Seat | None = None
    password: SecretStr | None = None

    @field_validator("cents")
    @classmethod
    def from_euros(cls, euros):
        return 100 * euros


class Batch[T](BaseModel):
    items: list[T]


type AnyCabin = Cabin
type Best = Literal[Cabin.FIRST]
type Many[T] = list[T]
type Seats = Sequence[Seat | Seats]


def returning(hint):
    def function(): ...

    function.__annotations__["return"] = hint
    return function, ()


def stored(value, source, later_source=None):
    return decode_typed(encode_typed(value, source), "step 'book'", later_source or source, None, pytest.fail)


@pytest.mark.parametrize(
    ("value", "hint"),
    [
        ([Payout(text="a"), Payout()], None),
        ({1: (DAY, time(3, tzinfo=UTC), timedelta(-1, 2, 3)), "date": {b"\xff"}}, None),
        ([Decimal("1.10"), UUID(int=7)], None),
        (Booking([Seat(1), Berth(2)], DAY, Booking(())), "Booking | None"),
        (Page[Seat]([Seat(1)]), "Page[Seat]"),
        (Batch(items=[Seat(1)]), Batch[Seat]),
        (Fare(100, 19), Fare),
        (Cabin.FIRST, AnyCabin),
        (Cabin.FIRST, Best),
        ([Seat(1)], Many[Seat]),
        ([Seat(1), [Berth(2)]], Seats),
        ({"out": Leg(DAY, Seat(1))}, "dict[str, Leg]"),
        ({"seat": Seat(1)}, Plan),
        (Invoice(euros=2, note="n", link="https://example.org/a", seat=Berth(1), more=[DAY]), "Invoice | Fare"),
        (RootModel[list[Seat]]([Seat(1)]), RootModel[list[Seat]]),
    ],
)
def test_result_keeps_its_value_and_classes(value, hint):
    copy = stored(value, returning(hint))
    assert copy == value
    assert repr(copy) == repr(value)


def test_result_keeps_attributes_that_are_not_fields():
    assert stored(Fare(100, 19), returning(Fare)).is_taxed


def test_datetime_keeps_its_time_zone():
    moment = datetime(2026, 10, 25, 2, 30, tzinfo=ZoneInfo("Europe/Berlin"), fold=1)
    assert repr(stored(moment, (datetime.now, ()))) == repr(moment)


def test_integer_enum_needs_a_declaration_only_to_keep_its_class():
    assert stored(Seat(HTTPStatus.OK), returning(Seat)) == Seat(200)
    assert stored([DAY, HTTPStatus.OK], returning(list[date | HTTPStatus]))[1] is HTTPStatus.OK


def test_repeated_field_becomes_a_list():
    assert stored(ListValue(values=[Value(bool_value=True)]).values, returning(None)) == [Value(bool_value=True)]


@pytest.mark.parametrize("value", [{"row": 1}, (1, {2: 3}), Leg(1, 2), None, b"a", Payout(text="a")])
def test_result_that_needs_no_class_ignores_the_annotation(value):
    assert encode_typed(value, returning(Seat | Leg)).startswith(encode_outcome(value))


@pytest.mark.parametrize(
    ("value", "hint", "lost"),
    [
        (HTTPStatus.OK, HTTPStatus, ["HTTPStatus"]),
        ({"legs": [Leg(1, 2)] * 100}, "dict[str, list[Leg]]", ["Leg"]),
        (HTTPStatus.OK, int, []),
        (HTTPStatus.OK, "1 / 0", []),
        (Leg(DAY, Seat(1)), Leg, []),
    ],
)
def test_declared_class_that_json_loses_is_reported_once(value, hint, lost):
    def find():
        return value

    async def work(ctx, pay):
        return await ctx.step("first", find) == await ctx.step("second", find)

    find.__annotations__["return"] = hint

    async def scenario(sim):
        node = await sim.node("a", agents=[office(work, Bank())])
        reply = await node.request(Payout(), Payout, to="office")
        return reply.text, [each["result_class"] for each in sim.logs if "result_class" in each]

    assert Simulation(seed=1).run(scenario) == ("True", lost)


def find_seat(row) -> Seat:
    return Seat(row)


@pytest.mark.parametrize(
    "source", [(partial(find_seat, row=1), ()), (asyncio.to_thread, (find_seat, 1)), (Seat, (1,))], ids=range(3)
)
def test_class_is_declared_through_a_wrapper(source):
    assert stored(Seat(1), source) == Seat(1)


class Airline:
    def __init__(self, partner=None):
        self.partner = partner

    async def book(self, row=1) -> Seat:
        return Seat(row)


async def test_class_that_only_the_first_run_could_find_is_refused():
    class Agency:
        @cached_property
        def airline(self):
            return Airline()

    agency = Agency()
    source = (lambda: agency.airline.book(1), ())
    with pytest.raises(TypeError, match="Seat is not declared"):
        encode_typed(await source[0](), source)


def test_class_is_declared_by_the_function_that_a_lambda_calls():
    airline = Airline(Airline())
    book = airline.book
    calls = [
        lambda: find_seat(1),
        lambda: Seat(1),
        lambda: asyncio.wait_for(book(), 5),
        lambda: airline.partner.book(1),
    ]
    runs = []

    async def work(ctx, pay):
        runs.append([await ctx.step("book", call) for call in calls])
        return await ctx.step("pay", pay, ctx, "ann")

    assert run(work, Bank(), crash_at_call=1) == ("ann", [])
    assert runs == 2 * [4 * [Seat(1)]]


def test_class_is_declared_by_a_class_method():
    assert stored(Invoice(euros=1), (Invoice.model_validate, ())) == Invoice(euros=1)


def test_local_class_is_declared():
    @dataclass
    class Local:
        row: int

    def find() -> Local:
        return Local(1)

    assert stored(find(), (find, ())) == Local(1)


@pytest.mark.parametrize(
    ("value", "hint", "text"),
    [
        (Seat(1), None, "Seat is not declared.*`-> Seat`"),
        (Booking([Fare(1, 1)]), Booking, "Fare is not declared"),
        (Booking([object()]), Booking, "object is not plain data"),
        (Invoice(euros=1, password="secret"), Invoice, "SecretStr is not plain data"),
    ],
)
def test_result_that_would_change_is_refused(value, hint, text):
    with pytest.raises(TypeError, match=text):
        encode_typed(value, returning(hint))


def test_stored_name_selects_only_a_declared_class():
    with pytest.raises(ChangedResultType, match="Seat is not declared"):
        stored(Seat(1), returning(Seat), returning(Fare))


Old = make_dataclass("Old", ["row", "cents"])


@pytest.mark.parametrize(
    ("names", "expected"),
    [(["row"], {"row": 1}), (["row", "cents", ("tip", int, field(default=3))], {"row": 1, "cents": 2, "tip": 3})],
)
def test_release_renames_a_class_and_adds_or_removes_a_field(names, expected):
    assert vars(stored(Old(1, 2), returning(Old), returning(make_dataclass("New", names)))) == expected


@pytest.mark.parametrize("names", [["row", ("price", int, field(default=0))], ["row", "cents", "price"]])
def test_incompatible_class_ends_the_turn_without_a_compensation(names):
    releases = [Old, make_dataclass("Old", names)]

    async def work(ctx, pay):
        def book():
            return Old(1, 2)

        book.__annotations__["return"] = releases.pop(0)
        try:
            await ctx.step("book", book)
        except Exception:
            await ctx.step("refund", pay, ctx, "refund")
        await ctx.step("pay", pay, ctx, "ann")

    bank = Bank()
    error, _ = run(work, bank, crash_at_call=1)
    assert "does not fit this release" in str(error)
    assert "'price'" in str(error)
    assert bank.calls == ["ann"]


@simulated
async def test_unreadable_result_of_the_only_step_counts_as_an_effect(sim):
    releases = [Old, make_dataclass("Old", ["row", "price"])]

    async def work(ctx, pay):
        def book():
            return Old(1, 2)

        book.__annotations__["return"] = releases.pop(0)
        await ctx.step("book", book)
        await asyncio.sleep(60)

    web = await sim.node("web")
    await sim.node("old", agents=[office(work, Bank())], drain_s=0.1)
    reply = asyncio.create_task(web.request(Payout(), Payout, to="office", id="may", timeout_s=200))
    await sim.sleep(10)
    await sim.node("new", agents=[office(work, Bank())])
    await sim.stop("old")
    with pytest.raises(AgentBusError, match="does not fit this release"):
        await reply
    await sim.sleep(1)
    assert any("may have had an effect" in each["event"] for each in sim.logs)


def test_replay_gets_the_results_of_the_first_run():
    runs = []
    rows = [1, 2]

    async def seats() -> AsyncIterator[Seat]:
        yield Seat(rows.pop())

    async def book() -> Booking:
        return Booking([Seat(rows.pop())], DAY)

    async def work(ctx, pay):
        runs.append([await ctx.step("book", book), *[each async for each in step_in_pieces(ctx, "seats", seats)]])
        return await ctx.step("pay", pay, ctx, "ann")

    assert run(work, Bank(), crash_at_call=1) == ("ann", [])
    assert runs == 2 * [[Booking([Seat(2)], DAY), Seat(1)]]
