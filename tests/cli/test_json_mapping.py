"""Maps are shown in the order of their message."""

from __future__ import annotations

import json

from google.protobuf.struct_pb2 import Struct

from agentbus.cli._types._message_type_registry import KnownTypes
from agentbus.wire.v1.tools_pb2 import ToolApproval

NAMES = ["item", "cents", "colour", "", "to", "by", "when"]


def test_arguments_are_shown_in_the_order_of_the_call() -> None:
    known = KnownTypes()
    known.add_own()
    for names in (NAMES, NAMES[::-1]):
        payload = b"".join(ToolApproval(arguments={name: "1"}).SerializeToString() for name in names)
        told = known.read("agentbus.wire.v1.ToolApproval", payload)
        assert json.dumps(told) == json.dumps({"arguments": dict.fromkeys(names, "1")})


def test_a_type_with_json_of_its_own_is_left_as_it_is() -> None:
    known = KnownTypes()
    known.add_file(Struct.DESCRIPTOR.file, Struct.DESCRIPTOR.file.pool)
    value = Struct()
    value.update({"a": {"b": [1, True]}})
    assert known.read("google.protobuf.Struct", value.SerializeToString()) == {"a": {"b": [1.0, True]}}
