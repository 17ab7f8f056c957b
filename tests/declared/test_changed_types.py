"""A value that was written when its field had another type is converted or refused. It never reads as zero."""

from __future__ import annotations

import cProfile
import os
import pickle
import subprocess
import sys
import tracemalloc
from itertools import count

import pytest
from google.protobuf.descriptor_pb2 import FieldOptions
from google.protobuf.message import DecodeError

from agentbus import Message, Time, from_dict, to_dict
from agentbus.declared._merged_view import MAX_ADDED, MAX_SAMPLES, SAMPLE
from agentbus.declared._wire_format import varint
from agentbus.errors import SchemaMismatch

_versions = count()


def declare(**annotations):
    body = {"__module__": __name__, "__qualname__": "Order", "__annotations__": annotations}
    return type(Message)("Order", (Message,), body, package=f"changed.v{next(_versions)}")


def stored(annotation, value):
    return from_dict(declare(item=str, price=annotation), {"item": "tea", "price": value}).SerializeToString()


@pytest.mark.parametrize(
    ("before", "value", "after", "expected"),
    [
        (int, 12, float, 12.0),
        (int, -12, float | None, -12.0),
        (float, -12.0, int, -12),
        (int, 12, list[float], [12.0]),
        (dict[str, int], {"a": 12}, dict[str, float], {"a": 12.0}),
        (declare(cents=int), {"cents": 12}, declare(cents=float), {"cents": 12.0}),
        (list[declare(cents=int)], [{"cents": 12}], list[declare(cents=float)], [{"cents": 12.0}]),
    ],
)
def test_a_number_is_converted_if_that_is_exact(before, value, after, expected):
    kind, data = declare(item=str, price=after), stored(before, value)
    parsed, merged = kind(item="old"), kind()
    assert parsed.ParseFromString(data) == merged.MergeFromString(data) == len(data)
    assert kind.FromString(data) == parsed == merged
    assert to_dict(parsed) == {"item": "tea", "price": expected}


@pytest.mark.parametrize(
    ("before", "value", "after", "path"),
    [
        (float, 12.5, int, "price"),
        (float, "NaN", int, "price"),
        (int, 2**53 + 1, float, "price"),
        (int, 12, str, "price"),
        (str, "12", int, "price"),
        (str, "12", float, "price"),
        (float, 1.0, bool, "price"),
        (list[int], [12], int, "price"),
        (int, 12, Time, "price"),
        (str, "hi", Time, "price"),
        (dict[str, int], {"a": 12}, dict[str, str], "price.value"),
        (list[declare(cents=int)], [{"cents": 12}], dict[str, int], "price"),
        (declare(cents=str), {"cents": "12"}, declare(cents=int), "price.cents"),
    ],
)
def test_any_other_change_is_an_error_that_names_the_field(before, value, after, path):
    with pytest.raises(SchemaMismatch, match=rf"Order\.{path} was written as .* new field name") as raised:
        declare(item=str, price=after).FromString(stored(before, value))
    assert isinstance(raised.value, DecodeError)


def test_a_converted_value_does_not_come_back_after_it_is_cleared():
    kind = declare(item=str, price=float)
    order = kind.FromString(stored(int, 12))
    order.price = 0.0
    assert kind.FromString(order.SerializeToString()).price == 0.0


@pytest.mark.parametrize("known", [{"item": str}, {"item": str, "at": Time}])
def test_the_fields_of_a_newer_sender_are_kept(known, caplog):
    data = stored(int, 12)
    forwarded = declare(**known).FromString(data).SerializeToString()
    assert declare(item=str, price=int).FromString(forwarded).price == 12
    assert not caplog.records


def test_a_nested_message_of_another_type_is_reported_once(caplog):
    kind, data = declare(item=str, price=declare(amount=int)), stored(declare(cents=int), {"cents": 12})
    assert kind.FromString(data).item == kind.FromString(data).item == "tea"
    (record,) = caplog.records
    assert "Order.price holds data, but none of the fields" in record.getMessage()


def test_the_error_can_be_pickled():
    with pytest.raises(SchemaMismatch) as raised:
        declare(price=str).FromString(stored(int, 12))
    assert str(pickle.loads(pickle.dumps(raised.value))) == str(raised.value)


@pytest.mark.slow
def test_the_pure_python_protobuf_converts_too():
    code = f"from {__name__} import *\n"
    code += "print(declare(price=float).FromString(stored(int, 1)).price)\n"
    code += "print(declare(price=dict[str, float]).FromString(stored(dict[str, int], {'a': 2})).price['a'])"
    environment = os.environ | {"PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION": "python"}
    done = subprocess.run([sys.executable, "-c", code], env=environment, capture_output=True, text=True, check=False)
    assert done.stdout == "1.0\n2.0\n", done.stderr


def rows_of(shape, **annotations):
    """The annotation of a field that holds rows, and a function that builds the field's value from a list of rows."""
    row = declare(name=str, **annotations)
    return {
        "list": (list[row], lambda rows: rows),
        "map": (dict[str, row], lambda rows: {str(index): each for index, each in enumerate(rows)}),
        "deep": (list[declare(row=row | None)], lambda rows: [{"row": each} for each in rows]),
    }[shape]


def calls_to_parse(kind, data):
    for _ in range(2):
        kind.FromString(data)
    profile = cProfile.Profile()
    profile.runcall(kind.FromString, data)
    return sum(entry.callcount for entry in profile.getstats())


@pytest.mark.parametrize("shape", ["list", "map", "deep"])
def test_an_added_field_costs_no_python_call_for_each_row(shape, caplog):
    newer, value = rows_of(shape, sizes=list[int], note=str)
    kind = declare(item=str, price=rows_of(shape, sizes=list[int])[0])
    row = {"name": "a", "sizes": [1, 2], "note": "x"}
    few, many = (stored(newer, value([row] * size)) for size in (2, 200))
    assert calls_to_parse(kind, many) == calls_to_parse(kind, few)
    forwarded = kind.FromString(many).SerializeToString()
    assert to_dict(declare(item=str, price=newer).FromString(forwarded))["price"] == value([row] * 200)
    assert not caplog.records


@pytest.mark.parametrize("shape", ["list", "map", "deep"])
def test_the_first_message_with_an_added_field_creates_no_object_for_each_row(shape):
    newer, value = rows_of(shape, note=str)
    rows = 40 * SAMPLE
    data = stored(newer, value([{"name": "a", "note": "x"}] * rows))
    kind = declare(item=str, price=rows_of(shape)[0])
    tracemalloc.start()
    try:
        kind.FromString(data)
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak_bytes < 60 * rows  # An object for each unknown value would take over 100 bytes.


@pytest.mark.parametrize("added", [1, 3, MAX_SAMPLES + 1])
def test_one_changed_value_is_found_behind_many_values_of_added_fields(added):
    unknown = b"".join((varint(number << 3) + b"\x01") * 2 * SAMPLE for number in range(1, added + 1))
    kind = declare(item=str, price=float, at=Time)
    assert kind.FromString(unknown + stored(int, 12)).price == 12.0
    assert kind.FromString(unknown).SerializeToString() == unknown


@pytest.mark.parametrize("shape", ["list", "map", "deep"])
@pytest.mark.parametrize("position", [0, 1, 2])
def test_one_changed_value_is_found_among_added_fields(shape, position):
    newer, value = rows_of(shape, cents=int, note=str)
    data = stored(newer, value([{"name": "a", "note": "x", "cents": 12 * (at == position)} for at in range(3)]))
    kind = declare(item=str, price=rows_of(shape, cents=str)[0])
    for _ in range(2):  # The second time, the receiver knows the added field.
        with pytest.raises(SchemaMismatch, match=r"\.cents was written as an integer"):
            kind.FromString(data)
        kind.FromString(stored(newer, value([{"name": "a", "note": "x"}])))
    converted = to_dict(declare(item=str, price=rows_of(shape, cents=float)[0]).FromString(data))
    assert converted["price"] == value([{"name": "a", "cents": 12.0 * (at == position)} for at in range(3)])


@pytest.mark.parametrize("shape", ["list", "map", "deep"])
def test_rows_of_another_type_are_reported(shape, caplog):
    newer, value = rows_of(shape, cents=int)
    declare(item=str, price=rows_of(shape)[0]).FromString(stored(newer, value([{"cents": 1}, {"cents": 2}])))
    (record,) = caplog.records
    assert "holds data, but none of the fields" in record.getMessage()


def test_an_added_field_of_one_type_does_not_hide_a_change_in_another_type():
    kind = declare(cents=str, row=declare(name=str))
    sender = declare(cents=int, row=declare(name=str, cents=int))
    kind.FromString(from_dict(sender, {"row": {"name": "a", "cents": 1}}).SerializeToString())
    with pytest.raises(SchemaMismatch, match=r"Order\.cents was written as an integer"):
        kind.FromString(sender(cents=1).SerializeToString())


def test_any_unknown_field_is_kept_but_only_a_limited_number_is_remembered():
    kind = declare(item=str, at=Time)
    reserved, group, other_wire_type = varint(19_000 << 3) + b"\x01", b"\x0b\x0c", b"\x0a\x00"
    numbered = [varint(number << 3) + b"\x01" for number in range(1, MAX_ADDED + 2)]
    for data in (reserved, group, b"".join(numbered[:-1]), other_wire_type, numbered[-1]) * 2:
        assert kind.FromString(data).SerializeToString() == data
    assert calls_to_parse(kind, numbered[-2]) < calls_to_parse(kind, numbered[-1])


def test_a_message_with_only_an_extension_is_not_reported_as_empty(caplog):
    kind, options = declare(options=FieldOptions), FieldOptions.FromString(varint(50_000 << 3) + b"\x01")
    assert kind.FromString(kind(options=options).SerializeToString()).options == options
    assert not caplog.records


class Tree(Message, package="changed.before"):
    children: list[Tree]
    size: int


def test_a_change_is_found_in_a_type_that_contains_itself():
    data = from_dict(Tree, {"children": [{}, {"children": [{"size": 3}]}]}).SerializeToString()

    class Branch(Message, package="changed.after"):
        children: list[Branch]
        size: float

    assert Branch.FromString(data).children[1].children[0].size == 3.0
