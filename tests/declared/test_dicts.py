"""`to_dict` and `from_dict`."""

from __future__ import annotations

import cProfile
import json
import math
import os
import sqlite3
import subprocess
import sys
from contextlib import closing
from dataclasses import dataclass
from datetime import UTC, date, datetime, timedelta, timezone
from decimal import Decimal
from enum import Enum, IntEnum
from uuid import UUID

import numpy as np
import pydantic
import pytest
from google.protobuf import any_pb2, json_format
from google.protobuf.duration_pb2 import Duration
from google.protobuf.struct_pb2 import Struct, Value
from google.protobuf.timestamp_pb2 import Timestamp
from google.protobuf.wrappers_pb2 import FloatValue, Int64Value, StringValue

from agentbus import Message, Time, field, from_dict, to_dict
from agentbus.errors import DefinitionError, SchemaMismatch

NOON = datetime(2026, 1, 31, 12, tzinfo=UTC)
ID = UUID("12345678-1234-5678-1234-567812345678")


class State(IntEnum):
    OPEN = 0
    PAID = 1


class Line(Message, package="dicts"):
    item_name: str = ""
    quantity: int = 0


class Order(Message, package="dicts"):
    order_id: str = ""
    cents: int = 0
    weight: float = 0.0
    gift: bool = False
    token: bytes = b""
    state: State = State.OPEN
    placed_at: Time | None = None
    note: str | None = None
    first: Line | None = None
    lines: list[Line] = field(default_factory=list)
    states: list[State] = field(default_factory=list)
    stock: dict[int, int] = field(default_factory=dict)
    by_gift: dict[bool, Line] = field(default_factory=dict)
    extra: Struct | None = None
    wait: Duration | None = None
    limit: Int64Value | None = None
    anything: any_pb2.Any | None = None
    parent: Order | None = None


PLAIN = {
    "order_id": "a1",
    "cents": 2**60 + 1,
    "weight": 1.5,
    "gift": True,
    "token": "+/8=",
    "state": "PAID",
    "placed_at": "2026-01-31T12:00:00Z",
    "note": "",
    "first": {"item_name": "", "quantity": 0},
    "lines": [{"item_name": "tea", "quantity": 2}],
    "states": ["PAID", 7],
    "stock": {3: 4},
    "by_gift": {True: {"item_name": "box", "quantity": 0}},
    "extra": {"count": 1, "nested": [None, 0.5, "x"]},
    "wait": "90s",
    "limit": 0,
    "anything": {"@type": "type.googleapis.com/dicts.Line", "item_name": "cup"},
    "parent": None,
}


def full():
    order = Order(
        order_id="a1",
        cents=2**60 + 1,
        weight=1.5,
        gift=True,
        token=b"\xfb\xff",
        state=State.PAID,
        placed_at=NOON,
        note="",
        first=Line(),
        lines=[Line(item_name="tea", quantity=2)],
        states=[State.PAID, 7],
        stock={3: 4},
        by_gift={True: Line(item_name="box")},
        extra={"count": 1, "nested": [None, 0.5, "x"]},
        wait=Duration(seconds=90),
        limit=Int64Value(),
        anything=any_pb2.Any(),
    )
    order.anything.Pack(Line(item_name="cup"))
    return order


def test_to_dict_gives_every_field_in_python_types():
    plain = to_dict(full())
    assert plain == PLAIN
    assert type(plain["extra"]["count"]) is int


def test_to_dict_includes_zero_values_and_none():
    zeros = {"order_id": "", "cents": 0, "weight": 0.0, "gift": False, "token": "", "state": "OPEN"}
    empty = {"lines": [], "states": [], "stock": {}, "by_gift": {}}
    assert to_dict(Order()) == dict.fromkeys(PLAIN) | zeros | empty


@pytest.mark.parametrize(
    "convert",
    [to_dict, json_format.MessageToDict, lambda order: json.loads(json.dumps(to_dict(order))), lambda order: order],
)
@pytest.mark.parametrize("make", [full, Order])
def test_from_dict_reads_each_form(convert, make):
    assert from_dict(Order, convert(make())) == make()


@pytest.mark.parametrize(
    ("message", "plain"),
    [
        (StringValue(value="x"), {"value": "x"}),
        (FloatValue(value=0.1), {"value": 0.1}),
        (Timestamp(seconds=5), {"seconds": 5, "nanos": 0}),
        (Struct(fields={"a": Value(number_value=1)}), {"a": 1}),
    ],
)
def test_well_known_types_convert_on_their_own(message, plain):
    assert to_dict(message) == plain
    assert from_dict(type(message), plain) == message
    assert from_dict(type(message), json_format.MessageToDict(message)) == message


def test_from_dict_reads_pydantic_models_and_dataclasses():
    class Status(Enum):
        PAID = "paid"

    @dataclass
    class Row:
        item_name: date
        quantity: Decimal

    class Body(pydantic.BaseModel):
        order_id: UUID = pydantic.Field(alias="id")
        note: Decimal
        placed_at: datetime
        state: Status
        token: bytes
        wait: timedelta
        lines: list[Row]

    rows = [Row(date(2026, 1, 31), Decimal("2.0"))]
    body = Body(id=ID, note="12.50", placed_at=NOON, state="paid", token=b"raw!", wait=90, lines=rows)
    line = Line(item_name="2026-01-31", quantity=2)
    assert from_dict(Line, rows[0]) == line
    assert from_dict(Order, body) == Order(
        order_id=str(ID),
        note="12.50",
        placed_at=NOON,
        state=State.PAID,
        token=b"raw!",
        wait=Duration(seconds=90),
        lines=[line],
    )


def test_from_dict_reads_a_database_row_and_can_ignore_its_other_columns():
    with closing(sqlite3.connect(":memory:")) as database:
        database.row_factory = sqlite3.Row
        row = database.execute("select 'tea' as item_name, 2 as quantity, 9 as shelf").fetchone()
    assert from_dict(Line, row, ignore_unknown=True) == Line(item_name="tea", quantity=2)


def test_from_dict_reads_numpy_values_and_special_floats():
    order = from_dict(Order, {"cents": np.int64(3), "weight": np.float32(0.5), "gift": np.True_, "states": np.ones(1)})
    assert order == Order(cents=3, weight=0.5, gift=True, states=[State.PAID])
    assert math.isnan(from_dict(Order, {"weight": "NaN"}).weight)
    assert to_dict(from_dict(Order, {"weight": -math.inf}))["weight"] == -math.inf


@pytest.mark.parametrize(
    "given",
    [
        NOON,
        NOON.replace(tzinfo=None),
        NOON.astimezone(timezone(timedelta(hours=-5))),
        "2026-01-31 12:00:00Z",
        "2026-01-31 13:00:00+01",
        "2026-01-31 17:30:00.000 +0530",
        "2026-01-31t12:00z",
    ],
)
def test_from_dict_reads_times(given):
    assert from_dict(Order, {"placed_at": given}).placed_at.ToDatetime(UTC) == NOON


@pytest.mark.parametrize(
    ("value", "error"),
    [
        ({"placed_at": "2026-01-31T12:00:00"}, r"Order.placed_at: .* has no time zone. Write '2026-01-31T12:00:00Z'"),
        ({"placed_at": "2026-01-31"}, "Order.placed_at: .* has no time zone"),
        ({"placed_at": "2026-02-31T12:00:00Z"}, "Order.placed_at: .* is not a valid time"),
        ({"placed_at": "noon"}, "Order.placed_at: 'noon' is not a time"),
        ({"placed_at": date(2026, 1, 31)}, "Order.placed_at: expected a datetime"),
        ({"lines": [{}, {"quantity": 1.5}]}, r"Order.lines\[1\].quantity: expected an integer, but received 1.5"),
        ({"lines": [None]}, r"Order.lines\[0\]: expected a dictionary"),
        ({"lines": "tea"}, "Order.lines: expected a list"),
        ({"stock": {"x": 1}}, r"Order.stock\['x'\]: expected an integer"),
        ({"stock": [1]}, "Order.stock: expected a dictionary"),
        ({"cents": True}, "Order.cents: expected an integer"),
        ({"cents": 2**63}, "Order.cents: 9223372036854775808 is outside"),
        ({"cents": "1e999999999"}, "Order.cents: .* is outside"),
        ({"weight": "heavy"}, "Order.weight: expected a number"),
        ({"gift": 2}, "Order.gift: expected true or false"),
        ({"gift": "false"}, "Order.gift: expected true or false"),
        ({"order_id": 5}, "Order.order_id: expected a string"),
        ({"order_id": "\ud800"}, "Order.order_id: .* surrogate"),
        ({"token": "not base64!"}, "Order.token: expected bytes or a base64 string"),
        ({"state": "paid"}, "Order.state: State has no member 'paid': did you mean 'PAID'"),
        ({"wait": 5}, "Order.wait: "),
        ({"extra": {"a": object()}}, "Order.extra: expected a JSON value"),
        ({"first": {"quantty": 1}}, "Order.first: the message has no field 'quantty': did you mean 'quantity'"),
        ({"order_id": "a", "orderId": "b"}, "'order_id' and 'orderId' cannot both be set"),
        ("{}", "Order: expected a dictionary"),
    ],
)
def test_from_dict_errors_name_the_field(value, error):
    with pytest.raises(SchemaMismatch, match=error):
        from_dict(Order, value)


def test_from_dict_refuses_a_value_that_contains_itself():
    value = {}
    value["parent"] = value
    with pytest.raises(SchemaMismatch, match="more than 64 levels"):
        from_dict(Order, value)


def test_arguments_that_are_not_messages_are_named():
    with pytest.raises(DefinitionError, match="takes a message class first"):
        from_dict({}, Order)
    with pytest.raises(DefinitionError, match="value of type dict"):
        to_dict({})


@pytest.mark.slow
def test_conversion_works_with_the_pure_python_protobuf():
    code = f"from {__name__} import *; assert to_dict(full()) == PLAIN; print(from_dict(Order, PLAIN) == full())"
    environment = os.environ | {"PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION": "python"}
    done = subprocess.run([sys.executable, "-c", code], env=environment, capture_output=True, text=True, check=False)
    assert done.stdout == "True\n", done.stderr


@pytest.mark.parametrize("gift", [False, True])
def test_from_dict_reads_the_boolean_of_a_sqlite_row(gift):
    with closing(sqlite3.connect(":memory:")) as database:
        database.row_factory = sqlite3.Row
        row = database.execute("SELECT ? AS gift", [gift]).fetchone()
    assert from_dict(Order, row).gift is gift


class Series(Message, package="dicts"):
    floats: list[float] = field(default_factory=list)
    integers: list[int] = field(default_factory=list)
    flags: list[bool] = field(default_factory=list)
    words: list[str] = field(default_factory=list)


@pytest.mark.parametrize(
    ("name", "items"),
    [
        ("floats", [0.5, 2]),
        ("integers", [-1, 2]),
        ("flags", [True]),
        ("words", ["a"]),
        ("floats", np.array([0.5], np.float32)),
        ("integers", np.array([7], np.uint8)),
    ],
)
def test_a_list_of_plain_values_costs_no_python_call_for_each_item(name, items):
    def calls(size):
        many, profile = np.tile(items, size) if isinstance(items, np.ndarray) else items * size, cProfile.Profile()
        assert list(getattr(profile.runcall(from_dict, Series, {name: many}), name)) == list(many)
        return sum(entry.callcount for entry in profile.getstats())

    assert calls(500) < calls(1) + 100


@pytest.mark.parametrize(
    ("name", "items"),
    [
        ("floats", [0.5, True]),
        ("floats", [0.5, 10**400]),
        ("integers", [1, 2**63]),
        ("integers", [1, 1.5]),
        ("integers", np.array([1, 1.5])),
        ("flags", [True, 2]),
        ("words", ["a", "\ud800"]),
    ],
)
def test_the_error_for_a_list_names_the_item(name, items):
    with pytest.raises(SchemaMismatch, match=rf"Series\.{name}\[1\]: "):
        from_dict(Series, {name: items})


def test_an_enum_name_with_a_lone_surrogate_is_refused():
    with pytest.raises(SchemaMismatch, match="State has no member"):
        from_dict(Order, {"state": "\ud800"})


def test_a_list_may_mix_plain_and_other_values():
    series = from_dict(Series, {"floats": iter([1, math.inf, "2.5", Decimal(3)])})
    assert list(series.floats) == [1, math.inf, 2.5, 3]
