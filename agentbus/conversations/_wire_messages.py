"""The protobuf messages for a question and for the chunks of its answer."""

from __future__ import annotations

from ..wire.v1.conversations_pb2 import Ask, Attachment, Part

__all__ = ["Ask", "Attachment", "Part"]
