"""The protobuf messages for a question and for the chunks of its answer.

`Ask.history` holds the messages before the question, and is `temporary` for a single completion, which is a request
that does not name its chat. `Ask.system_messages` holds the system messages of the chat program, and `Ask.user` holds
the `issuer` and `subject` of a verified OAuth token.
"""

from __future__ import annotations

from collections.abc import Sequence

from ..wire.v1.conversations_pb2 import Ask, Attachment, Part
from ..wire.v1.tools_pb2 import CallTool

__all__ = ["Ask", "Attachment", "CallTool", "Part", "answer_of"]


def answer_of(parts: Sequence[Part]) -> str:
    """Return the whole answer for a caller that does not stream: the final output if there is one, or all text."""
    outputs = [part.output for part in parts if part.HasField("output")]
    return outputs[-1] if outputs else "".join(part.text for part in parts)
