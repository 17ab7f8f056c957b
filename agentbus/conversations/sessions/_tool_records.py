"""Lets a caller store the tool calls and results of a temporary session, and supply them with a later question.

A gateway stores this *tool record* with a response of the Responses API. A session for each chain of responses would be
simpler, but its branches would have to wait for each other, and the gateway has no permission to delete a session.

The session ends after the last chunk of the answer, so the record cannot travel in a chunk. The agent writes the record
to the bucket for a short time, and the gateway copies it from there. A caller must not be able to invent tool results,
so the agent also stores the record's digest, and ignores a supplied record whose digest it does not have.
"""

from __future__ import annotations

import asyncio
import zlib
from collections.abc import Sequence
from hashlib import sha256

from ..._lowlevel.storage import get_confirmed
from ...errors import PayloadTooLarge
from ...storage import Bucket
from .._chat_types import Said
from .._wire_messages import Ask
from ._codec import decode, encode

HANDOVER_S = 3600.0
"""Seconds for which the caller can copy a record."""
DIGEST_S = 31 * 86400.0
"""Seconds for which the agent accepts a record. A gateway stores a response for up to this long."""


def tool_messages(messages: Sequence[Said]) -> Sequence[Said]:
    """Return the messages after the last question, up to the last tool result."""
    question = max((position for position, each in enumerate(messages) if each.role == "user"), default=-1)
    result = max((position for position, each in enumerate(messages) if each.role == "tool"), default=-1)
    return [each for each in messages[question + 1 : result + 1] if each.role != "system"]


class ToolRecords:
    """The tool records of one agent. The methods raise the errors of the storage."""

    def __init__(self, bucket: Bucket, agent: str) -> None:
        self._bucket = bucket
        self._prefix = f"{agent}.tool-records"

    async def save(self, session: str, messages: Sequence[Said]) -> None:
        """Offer the result of `tool_messages` to the caller that has chosen `session` as its `Ask.session`."""
        if any(each.blobs or each.images for each in messages):
            raise PayloadTooLarge("a tool result has an image, or exceeds the session's limit")
        record = zlib.compress(encode(messages), 1)
        await self._bucket.put(self._key("digest", record), b"1", ttl_s=DIGEST_S)
        await self._bucket.put(self._key("session", session.encode()), record, ttl_s=HANDOVER_S)

    async def fetch(self, session: str) -> bytes:
        """Return the record of a session that has just ended. The record is empty if the turn called no tool."""
        entry = await get_confirmed(self._bucket, self._key("session", session.encode()))
        return entry.value if entry else b""

    async def verified(self, ask: Ask) -> dict[bytes, Sequence[Said]]:
        """Return the messages of each record in the history that this agent has created."""
        records = list(dict.fromkeys(each.tool_record for each in ask.history.messages if each.tool_record))
        known = await asyncio.gather(*map(self._is_known, records))
        return {
            record: decode(zlib.decompress(record), "a tool record")
            for record, is_known in zip(records, known, strict=True)
            if is_known
        }

    async def _is_known(self, record: bytes) -> bool:
        key = self._key("digest", record)
        return bool(await self._bucket.get(key) or await get_confirmed(self._bucket, key))

    def _key(self, kind: str, data: bytes) -> str:
        return f"{self._prefix}.{kind}.{sha256(data).hexdigest()[:40]}"
