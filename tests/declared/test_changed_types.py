"""A value that was written when its field had another type is converted or refused. It never reads as zero."""

from __future__ import annotations

import os
import pickle
import subprocess
import sys
from itertools import count

import pytest
from google.protobuf.message import DecodeError

from agentbus import Message, Time, from_dict, to_dict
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
