"""Changes of a message type between two releases. The classes share one name, so each has its own descriptor pool."""

from typing import NamedTuple

from google.protobuf.descriptor_pb2 import FileDescriptorProto
from google.protobuf.descriptor_pool import DescriptorPool
from google.protobuf.message_factory import GetMessageClass

NAME = "changes.Order"
ORDER = {
    "cents": (1, "int32"),
    "note": (2, "string"),
    "state": (3, "State"),
    "lines": (4, "repeated Line"),
    "tags": (5, "repeated string"),
    "paid": (6, "bool"),
    "coupon": (7, "string"),
    "parent": (8, "Order"),
}
LINE = {"item": (1, "string"), "count": (2, "int32")}
STATE = {"OPEN": 0, "SENT": 1, "LOST": 2}
VALUES = {
    "cents": -5,
    "note": "ring",
    "state": 1,
    "lines": [{"item": "tea", "count": 2}],
    "tags": ["a", "b"],
    "paid": 1,
}
"""The values of the stored message, which has no coupon."""


def order(line=(), state=STATE, oneof=(), line_name="Line", **changed):
    """Return the class with these changes of `ORDER` and `LINE`. None removes a field."""
    file = FileDescriptorProto(name="order.proto", package="changes", syntax="proto3")
    file.enum_type.add(name="State", value=[{"name": name, "number": number} for name, number in state.items()])
    for name, fields in ("Order", ORDER | changed), (line_name, LINE | dict(line)):
        message = file.message_type.add(name=name, oneof_decl=[{"name": "one"}] if oneof and name == "Order" else [])
        for field_name, (number, spelling) in ((key, each) for key, each in fields.items() if each):
            label, _, kind = spelling.replace("Line", line_name).rpartition(" ")
            field = message.field.add(name=field_name, number=number, label=3 if label else 1)
            if kind.islower():
                field.type = f"TYPE_{kind.upper()}"
            else:
                field.type, field.type_name = "TYPE_ENUM" if kind == "State" else "TYPE_MESSAGE", f".changes.{kind}"
            if field_name in oneof:
                field.oneof_index = 0
    pool = DescriptorPool()
    pool.Add(file)
    return GetMessageClass(pool.FindMessageTypeByName(NAME))


OLD = order()
RENAMED = order(cents=None, amount=(20, "int32"))


class Change(NamedTuple):
    """`read` returns a value of the new class that must equal `expected`, if the change is harmless."""

    new: type
    read: object = lambda message: message.cents
    expected: object = -5


HARMFUL = {
    "rename": Change(RENAMED),
    "rename a nested field": Change(order(line={"count": None, "quantity": (20, "int32")})),
    "rename a list of messages": Change(order(lines=None, items=(20, "repeated Line"))),
    "move a field into a nested message": Change(order(note=None, line={"note": (20, "string")})),
    "swap two numbers": Change(order(cents=(6, "int32"), paid=(1, "bool"))),
    "int to string": Change(order(cents=(1, "string"))),
    "int to unsigned": Change(order(cents=(1, "uint32"))),
    "list to single value": Change(order(tags=(5, "string"))),
    "renumber an enum": Change(order(state={"OPEN": 0, "LOST": 1, "SENT": 2})),
    "join two fields in a oneof": Change(order(oneof=("cents", "note"))),
}
HARMLESS = {
    "nothing": Change(order()),
    "add a number": Change(order(fee=(20, "int64"))),
    "add a list": Change(order(labels=(20, "repeated string"))),
    "add a message": Change(order(gift=(20, "Line"))),
    "add a nested field": Change(order(line={"size": (20, "string")}), lambda each: each.lines[0].count, 2),
    "add a member to an enum": Change(order(state=STATE | {"BACK": 3}), lambda each: each.state, 1),
    "rename a member of an enum": Change(order(state={"OPEN": 0, "GONE": 1, "LOST": 2}), lambda each: each.state, 1),
    "remove a field": Change(order(note=None)),
    "remove a nested field": Change(order(line={"item": None}), lambda each: each.lines[0].count, 2),
    "remove a list of messages": Change(order(lines=None)),
    "rename and keep the number": Change(order(cents=None, amount=(1, "int32")), lambda each: each.amount),
    "rename a nested field and keep the number": Change(
        order(line={"count": None, "quantity": (2, "int32")}), lambda each: each.lines[0].quantity, 2
    ),
    "rename a nested type": Change(order(line_name="Position"), lambda each: each.lines[0].item, "tea"),
    "widen an int": Change(order(cents=(1, "int64"))),
    "bool to int": Change(order(paid=(6, "int32")), lambda each: each.paid, 1),
    "string to bytes": Change(order(note=(2, "bytes")), lambda each: each.note, b"ring"),
    "single value to list": Change(order(note=(2, "repeated string")), lambda each: list(each.note), ["ring"]),
    "put one field into a oneof": Change(order(oneof=("cents",))),
    "rename a field without a stored value": Change(order(coupon=None, voucher=(20, "string"))),
    "change the type of a field without a stored value": Change(order(coupon=(7, "double"))),
}
