"""A proto2 message that two other files extend, and an agent that returns it."""

from __future__ import annotations

from typing import Any

from google.protobuf import descriptor_pool, message_factory, text_format, timestamp_pb2
from google.protobuf.descriptor_pb2 import FileDescriptorProto

from agentbus import Agent, Context, rpc

_FILES = (
    """
    name: "trip.proto" package: "rail"
    message_type {
      name: "Trip"
      field { name: "name" number: 1 type: TYPE_STRING label: LABEL_OPTIONAL }
      field { name: "stop" number: 2 type_name: ".rail.Stop" type: TYPE_MESSAGE label: LABEL_OPTIONAL }
      extension_range { start: 1000 end: 2000 }
    }
    message_type { name: "Stop" extension_range { start: 1000 end: 2000 } }
    """,
    """
    name: "metro.proto" package: "rail" dependency: "trip.proto" dependency: "google/protobuf/timestamp.proto"
    enum_type { name: "Line" value { name: "RED" number: 0 } value { name: "BLUE" number: 1 } }
    extension { name: "name" number: 1001 extendee: ".rail.Trip" type: TYPE_STRING label: LABEL_OPTIONAL }
    extension { name: "cars" number: 1002 extendee: ".rail.Trip" type: TYPE_INT32 label: LABEL_REPEATED }
    extension {
      name: "line" number: 1003 extendee: ".rail.Trip" type_name: ".rail.Line" type: TYPE_ENUM label: LABEL_OPTIONAL
    }
    extension {
      name: "leaves" number: 1004 extendee: ".rail.Trip" type_name: ".google.protobuf.Timestamp" type: TYPE_MESSAGE
      label: LABEL_OPTIONAL
    }
    """,
    """
    name: "station.proto" package: "rail" dependency: "trip.proto"
    message_type {
      name: "Platform"
      field { name: "number" number: 1 type: TYPE_INT32 label: LABEL_OPTIONAL }
      extension {
        name: "platforms" number: 1001 extendee: ".rail.Stop" type_name: ".rail.Platform" type: TYPE_MESSAGE
        label: LABEL_REPEATED
      }
    }
    """,
)
_pool: Any = descriptor_pool.DescriptorPool()
_pool.AddSerializedFile(timestamp_pb2.DESCRIPTOR.serialized_pb)
for _text in _FILES:
    _pool.Add(text_format.Parse(_text, FileDescriptorProto()))
Trip: Any = message_factory.GetMessageClass(_pool.FindMessageTypeByName("rail.Trip"))

EXTENDED = {
    "name": "morning",
    "stop": {"[rail.Platform.platforms]": [{"number": 3}]},
    "[rail.name]": "0615",
    "[rail.cars]": [4, 7],
    "[rail.line]": "BLUE",
    "[rail.leaves]": "2026-01-31T06:15:00Z",
}
"""A trip in protobuf's JSON mapping, with each kind of extension."""


class Trips(Agent):
    @rpc(Trip, Trip)
    async def find(self, trip: Any, ctx: Context) -> Any:
        return trip
