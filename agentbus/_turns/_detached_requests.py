"""Keeps the history and the images of a durable question out of the realm's log.

A chat client sends the whole chat with each question, and the log would hold every copy for a week. Such a request is
stored beside the journal instead, and is deleted when its turn ends. The event holds only its hash.
"""

from __future__ import annotations

import secrets
from contextlib import suppress

from google.protobuf.message import Message

from ..agents._handler_context import Context
from ..errors import AgentBusError, CheckpointInvalid, StorageFull
from ..messaging._bus import Bus
from ..messaging._encoding._serialization import full_name
from ..storage._blobs import blob_deletions, blob_id, blob_writes, read_blob
from ._codec import TurnAsked
from ._journal_store import JournalStore
from ._journal_writer import key_of

DETACHED_FORMAT = 2
QUESTIONS = ("agentbus.wire.v1.Ask", "agentbus.wire.v1.AskModelOnce")
INLINE_BYTES = 2048
"""A request stays in the log if it has at most this many bytes besides the text of the question."""


def requests_key(journal: str) -> str:
    """Return the key prefix of the detached requests that belong to the journal with this key prefix."""
    return journal.replace(".turns.", ".requests.")


class DetachedRequests:
    """Stores, loads and deletes the requests of a node's turns. Get it with `Bus.shared`."""

    def __init__(self, bus: Bus) -> None:
        self._bus = bus

    async def detach(self, ctx: Context, asked: TurnAsked, request: Message) -> int:
        """Move the request out of the event if that is useful and possible. Return the number of moved bytes."""
        data = asked.request
        if (
            full_name(request) not in QUESTIONS
            or len(data) - len(getattr(request, "text", "").encode()) <= INLINE_BYTES
        ):
            return 0
        bucket = await self._bus.shared(JournalStore).bucket()
        prefix = f"{requests_key(key_of(ctx.me, asked.id))}.{secrets.token_hex(12)}"
        blob = blob_id(data, bucket.max_value)
        try:
            await bucket.commit(blob_writes(prefix, blob, data))
        except StorageFull:
            return 0
        asked.format, asked.request, asked.request_prefix, asked.request_blob = DETACHED_FORMAT, b"", prefix, blob
        return len(data)

    async def load(self, asked: TurnAsked) -> CheckpointInvalid | None:
        """Put a detached request back into its event. Return the error that ends the turn if the request is lost."""
        if asked.request_blob:
            bucket = await self._bus.shared(JournalStore).bucket()
            if (data := await read_blob(bucket, asked.request_prefix, asked.request_blob)) is None:
                return CheckpointInvalid(
                    f"the request of turn {asked.id} is no longer stored. Send it again only if it is safe to run twice"
                )
            asked.request = data
        return None

    async def delete(self, asked: TurnAsked) -> None:
        if asked.request_blob:
            with suppress(AgentBusError):  # `JournalSweeper` removes it later.
                bucket = await self._bus.shared(JournalStore).bucket()
                await bucket.commit(blob_deletions(asked.request_prefix, asked.request_blob))
