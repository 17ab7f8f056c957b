"""The protobuf messages for a question and for the chunks of its answer."""

from __future__ import annotations

from ..wire.v1.conversations_pb2 import Ask, Attachment, Part
from ..wire.v1.tools_pb2 import CallTool

__all__ = ["Ask", "Attachment", "CallTool", "Part"]
