"""Reads the newest messages of a stream with one request, which is a batched direct get.

Any replica may answer, so the caller must check that the result is recent enough. The read is optional, and is never
retried. If the stream or the permissions do not allow it, or if the batch is incomplete, the caller asks the leader.

A client can direct such replies to any subject, and so bypass its permissions. The transport therefore enables and uses
direct gets only on a server that requires no login.

A reply starts with the headers that the message's writer has chosen. The server appends its own headers, and the last
value counts.

Reference: NATS ADR-31, "JetStream Direct Get".
"""

from __future__ import annotations

import asyncio
import json
import secrets
from collections.abc import Callable
from math import inf

from ...errors import AgentBusError
from .._interface import Denial, Headers, StoredMessage
from .._stream_specs import MESSAGE_ID, own_headers
from ._jetstream import FIRST_TRY_S, JetStream
from ._stream_get_and_delete import unix_time_s

MAX_MESSAGES = 1024
MAX_BYTES = 256 << 10
FAILED_PAUSE_S = 5.0
"""Seconds without direct reads after a read has got no answer."""
REFUSED_PAUSE_S = 600.0
"""Seconds without direct reads if the stream does not allow them."""
_END_OF_BATCH, _NO_MESSAGE = "204", "404"


class DirectBatch:
    """The replies to one request. `end` receives the headers of the first reply that does not continue the batch."""

    def __init__(self) -> None:
        self.messages: list[StoredMessage] = []
        self.end: asyncio.Future[Headers] = asyncio.get_running_loop().create_future()

    def add(self, body: bytes, headers: Headers) -> None:
        """Take the next reply."""
        if self.end.done():
            return
        if "Nats-Sequence" not in headers:
            self.end.set_result(headers)
        elif self._follows(headers):
            self.messages.append(_stored_message(body, headers))
        else:
            self.end.set_result({})

    def is_complete(self) -> bool:
        """Return whether a batch that has ended has no gap, and reaches the end of its replica."""
        end = self.end.result()
        if end.get("Status") == _NO_MESSAGE:
            return not self.messages
        return end.get("Status") == _END_OF_BATCH and end.get("Nats-Num-Pending") == "0" and self._follows(end)

    def _follows(self, headers: Headers) -> bool:
        return headers.get("Nats-Last-Sequence") == str(self.messages[-1].sequence if self.messages else 0)


class DirectReads:
    """The direct reads of one JetStream client. `connection` returns the number of the current connection."""

    def __init__(self, jetstream: JetStream, connection: Callable[[], int]) -> None:
        self._connection = connection
        self._denied: dict[str, int] = {}  # the connection on which the broker has denied each stream's reads
        self._jetstream = jetstream
        self._inbox = ""  # subscribed for the first read
        self._batches: dict[str, DirectBatch] = {}  # by reply subject
        self._enabled: set[str] = set()  # the streams that are known to allow direct reads
        self._paused_until_s: dict[str, float] = {}

    async def read(self, stream: str, pattern: str, after: int) -> list[StoredMessage] | None:
        """See `read_batch`."""
        try:
            if self._denied.get(stream) == self._connection() or not await self._is_enabled(stream):
                return None
            batch = await self._request(stream, pattern, after)
        except (AgentBusError, TimeoutError):
            self._pause(stream, FAILED_PAUSE_S)
            return None
        if isinstance(batch.end.result(), Denial):
            self._denied[stream] = self._connection()
        return batch.messages if batch.is_complete() else None

    async def _is_enabled(self, stream: str) -> bool:
        """Check the stream's settings, because a request through an account import would otherwise just time out."""
        now_s = asyncio.get_running_loop().time()
        if stream not in self._enabled and now_s >= self._paused_until_s.get(stream, -inf):
            self._pause(stream, REFUSED_PAUSE_S)
            what = f"the settings of stream {stream!r} are not known"
            info = await self._jetstream.api(f"STREAM.INFO.{stream}", {}, what, now_s + FIRST_TRY_S)
            if info["config"].get("allow_direct"):
                self._enabled.add(stream)
        return stream in self._enabled

    def _pause(self, stream: str, seconds: float) -> None:
        self._enabled.discard(stream)
        self._paused_until_s[stream] = asyncio.get_running_loop().time() + seconds

    async def _request(self, stream: str, pattern: str, after: int) -> DirectBatch:
        wire = self._jetstream.wire
        if not self._inbox:
            self._inbox = f"{wire.inbox}.d{secrets.token_hex(4)}"
            wire.subscribe(f"{self._inbox}.*", self._receive)
        subject = self._jetstream.routed(f"$JS.API.DIRECT.GET.{stream}")
        request = {"seq": after + 1, "next_by_subj": pattern, "batch": MAX_MESSAGES, "max_bytes": MAX_BYTES}
        reply = f"{self._inbox}.{secrets.token_hex(12)}"
        batch = DirectBatch()
        self._batches[reply] = batch
        try:
            wire.expect_denial(subject, reply)
            wire.send(subject, json.dumps(request).encode(), reply)
            async with asyncio.timeout(FIRST_TRY_S):
                await batch.end
        finally:
            del self._batches[reply]
        return batch

    def _receive(self, subject: str, body: bytes, reply: str, headers: Headers | None) -> None:
        if (batch := self._batches.get(subject)) is not None:
            batch.add(body, headers or {})


def _stored_message(body: bytes, headers: Headers) -> StoredMessage:
    return StoredMessage(
        subject=headers["Nats-Subject"],
        body=body,
        headers=own_headers(headers),
        sequence=int(headers["Nats-Sequence"]),
        time_s=unix_time_s(headers["Nats-Time-Stamp"]),
        message_id=headers.get(MESSAGE_ID, ""),
    )
