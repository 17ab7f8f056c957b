"""Harmful and harmless changes of a message type, each as the classes of an old sender and a new receiver."""

from __future__ import annotations

from enum import IntEnum
from itertools import count
from typing import Any, NamedTuple

from google.protobuf import descriptor_pool, message_factory
from google.protobuf.struct_pb2 import Value

from agentbus import Message, Time, field, from_dict
from agentbus.declared._class_parser import number_of
from agentbus.declared._type_description_replies import files_of

_numbers = count()


def declare(**fields: Any) -> Any:
    """Declare a class with a new name. A field is a type, or a tuple of a type and a number."""
    name = f"Type{next(_numbers)}"
    annotations = {key: each[0] if isinstance(each, tuple) else each for key, each in fields.items()}
    options = {key: field(number=each[1]) for key, each in fields.items() if isinstance(each, tuple)}
    body = {"__module__": __name__, "__qualname__": name, "__annotations__": annotations, **options}
    if "children" in fields:
        annotations["children"] = f"list[{name}]"
    return type(Message)(name, (Message,), body, package="changes")


def released_as(template: Any, kind: Any, file_name: str = "old.proto") -> Any:
    """Return a class with the name of `kind` and the fields of `template`. One pool cannot hold both."""
    pool: Any = descriptor_pool.DescriptorPool()
    old_name, name = template.DESCRIPTOR.full_name, kind.DESCRIPTOR.full_name
    for file in files_of([template.DESCRIPTOR]):
        if file.name == template.DESCRIPTOR.file.name:
            file.name = file_name
            file.message_type[0].name = kind.DESCRIPTOR.name
            for message in (file.message_type[0], *file.message_type[0].nested_type):
                for each in message.field:
                    if f"{each.type_name}.".startswith(f".{old_name}."):
                        each.type_name = each.type_name.replace(old_name, name)
        pool.Add(file)
    return message_factory.GetMessageClass(pool.FindMessageTypeByName(name))


class Change(NamedTuple):
    """`expected` is what the receiver must read, or None if it must refuse `sent`. The error contains `cause`."""

    sent: Any
    new: Any
    expected: Any
    cause: str = ""

    @property
    def old(self) -> Any:
        return type(self.sent)


def harmful(old: dict[str, Any], new: dict[str, Any], values: dict[str, Any], cause: str) -> Change:
    kind = declare(id=str, **new)
    return Change(from_dict(released_as(declare(id=str, **old), kind), {"id": "k", **values}), kind, None, cause)


def harmless(old: dict[str, Any], new: dict[str, Any], values: dict[str, Any], read: Any = None) -> Change:
    change = harmful(old, new, values, "")
    return change._replace(expected=from_dict(change.new, {"id": "k", **(values if read is None else read)}))


Size = IntEnum("Size", ["SMALL", "LARGE"], start=0)
Extended = IntEnum("Extended", ["SMALL", "LARGE", "HUGE"], start=0)
Inserted = IntEnum("Inserted", ["SMALL", "MEDIUM", "LARGE"], start=0)
Shifted = IntEnum("Shifted", ["UNKNOWN", "SMALL", "LARGE"], start=0)
Reworded = IntEnum("Reworded", ["LITTLE", "BIG"], start=0)
Text, Body, Longer = declare(text=str), declare(body=str), declare(text=str, note=str)
Both = declare(number_value=(float, 2), string_value=(str, 3))
X = {"text": "x"}
REPLACED = "another field has replaced their field "

HARMFUL = {
    "renamed field": harmful({"text": str}, {"body": str}, X, REPLACED + "'text'"),
    "renamed nested field": harmful({"a": Text}, {"a": Body}, {"a": X}, REPLACED + "'a.text'"),
    "renamed field in a list": harmful({"a": list[Text]}, {"a": list[Body]}, {"a": [{}, X]}, REPLACED + "'a.text'"),
    "renamed field in a map": harmful({"a": dict[str, Text]}, {"a": dict[str, Body]}, {"a": {"k": X}}, "'a.text'"),
    "renamed field deep in a tree": harmful(
        {"text": str, "children": list}, {"body": str, "children": list}, {"children": [{"children": [X]}]}, REPLACED
    ),
    "field moved into a message": harmful({"text": str}, {"a": Text}, X, REPLACED + "'text'"),
    "field moved out and renamed": harmful({"a": Longer}, {"a": Text, "remark": str}, {"a": {"note": "x"}}, "'a.note'"),
    "time replaced by a message": harmful({"a": Time}, {"a": Text}, {"a": "2026-01-01T00:00:00Z"}, "'a.seconds'"),
    "new number": harmful({"text": str}, {"text": (str, 1)}, X, "has the number 1 instead of"),
    "number of another field": harmful({"a": (int, 1), "b": (int, 2)}, {"a": (int, 2)}, {"b": 5}, "has the number 2"),
    "int to str": harmful({"a": int}, {"a": str}, {"a": 5}, "has changed from int64 to string"),
    "int to bool": harmful({"a": int}, {"a": bool}, {"a": 5}, "has changed from int64 to bool"),
    "fraction to int": harmful({"a": float}, {"a": int}, {"a": 1.5}, "was written as a float"),
    "list to one value": harmful({"a": list[str]}, {"a": str}, {"a": ["x", "y"]}, "repeated string to string"),
    "floats to integers": harmful({"a": list[float]}, {"a": list[int]}, {"a": [2.0]}, "double to repeated int64"),
    "str to a list of numbers": harmful({"text": str}, {"text": list[int]}, X, "string to repeated int64"),
    "map key": harmful({"a": dict[int, str]}, {"a": dict[bool, str]}, {"a": {7: "x"}}, "the key type of the map 'a'"),
    "inserted member": harmful({"a": Size}, {"a": Inserted}, {"a": "LARGE"}, "has the value 2 instead of 1"),
    "new first member": harmful({"a": Size}, {"a": Shifted}, {"a": "SMALL"}, "has the value 1 instead of 0"),
    "shared oneof": harmful({"a": Both}, {"a": Value}, {"a": {"number_value": 1, "string_value": "x"}}, "a oneof"),
}
HARMLESS = {
    "no change": harmless({"text": str}, {"text": str}, X),
    "added field": harmless({"text": str}, {"text": str, "a": int}, X),
    "added message": harmless({"text": str}, {"text": str, "a": Text}, X),
    "added nested field": harmless({"a": Text}, {"a": Longer}, {"a": X}),
    "added field in a map": harmless({"a": dict[str, Text]}, {"a": dict[str, Longer]}, {"a": {"k": X}}),
    "added field in a tree": harmless({"children": list}, {"children": list, "a": int}, {"children": [{"id": "c"}]}),
    "removed field": harmless({"text": str, "a": int}, {"text": str}, {**X, "a": 5}, X),
    "removed message": harmless({"text": str, "a": Text}, {"text": str}, {**X, "a": X}, X),
    "removed nested field": harmless({"a": Longer}, {"a": Text}, {"a": {**X, "note": "y"}}, {"a": X}),
    "replaced field without a value": harmless({"text": str, "a": int}, {"text": str, "b": int}, X),
    "new type without a value": harmless({"text": str, "a": int}, {"text": str, "a": str}, X),
    "new order": harmless({"text": str, "a": int}, {"a": int, "text": str}, {**X, "a": 5}),
    "rename with the same number": harmless({"text": str}, {"body": (str, number_of("text"))}, X, {"body": "x"}),
    "renamed nested type": harmless({"a": Text}, {"a": declare(text=str)}, {"a": X}),
    "int to float": harmless({"a": int}, {"a": float}, {"a": 5}),
    "int to float in a map": harmless({"a": dict[str, int]}, {"a": dict[str, float]}, {"a": {"k": 5}}),
    "whole float to int": harmless({"a": float}, {"a": int}, {"a": 5.0}),
    "bool to int": harmless({"a": bool}, {"a": int}, {"a": True}, {"a": 1}),
    "str to bytes": harmless({"text": str}, {"text": bytes}, X, {"text": b"x"}),
    "one value to a list": harmless({"text": str}, {"text": list[str]}, X, {"text": ["x"]}),
    "made optional": harmless({"a": int}, {"a": int | None}, {"a": 5}),
    "made required": harmless({"a": int | None}, {"a": int}, {"a": 5}),
    "appended member": harmless({"a": Size}, {"a": Extended}, {"a": "LARGE"}),
    "renamed members": harmless({"a": Size}, {"a": Reworded}, {"a": "LARGE"}, {"a": "BIG"}),
    "enum to int": harmless({"a": Size}, {"a": int}, {"a": "LARGE"}, {"a": 1}),
}
