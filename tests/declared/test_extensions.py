"""The extensions of a proto2 message survive each conversion."""

from __future__ import annotations

import json

import pytest
from google.protobuf import json_format

from agentbus import from_dict, to_dict
from agentbus.cli._types._message_type_registry import KnownTypes
from agentbus.declared._type_description_replies import described
from agentbus.errors import SchemaMismatch
from agentbus.messaging._encoding._serialization import parse_json

from .rail import EXTENDED, Trip

TRIP = json_format.ParseDict(EXTENDED, Trip())


def test_extensions_survive_to_dict_and_from_dict():
    assert to_dict(TRIP) == EXTENDED
    assert from_dict(Trip, EXTENDED) == TRIP


def test_extension_that_is_not_set_is_left_out():
    assert to_dict(from_dict(Trip, {"[rail.name]": None})) == {"name": None, "stop": None}


@pytest.mark.parametrize(
    ("value", "error"), [({"[rail.cars]": ["x"]}, r"Trip\.cars\[0\]"), ({"[rail.bus]": 1}, "has no field")]
)
def test_from_dict_refuses_an_invalid_extension(value, error):
    with pytest.raises(SchemaMismatch, match=error):
        from_dict(Trip, value)


def test_command_reads_and_writes_the_extensions_that_an_agent_describes():
    known = KnownTypes()
    known.add_set(described((), [Trip]).files.SerializeToString(), "the agent")
    request = known.parsed("rail.Trip", json.dumps(EXTENDED))
    assert known.read("rail.Trip", request.SerializeToString()) == EXTENDED


def test_json_of_a_plain_client_is_checked_inside_extensions():
    assert parse_json(Trip, json.dumps({**EXTENDED, "[rail.leaves]": "2026-01-31 06:15:00Z"}).encode()) == TRIP
    with pytest.raises(SchemaMismatch, match="has no value 'GREEN'"):
        parse_json(Trip, b'{"[rail.line]": "GREEN"}')
