"""Keeps the automatic retries of OpenAI's clients from running a handler twice.

These clients repeat a request after a broken connection, without an idempotency key, but they number their attempts in
a header. Each attempt updates a marker of its content before the handler can start. A retry runs only if the marker
shows that no equal request may have run, and otherwise gets the status 424. It cannot join the earlier attempt, because
a gateway never knows whether an answer has arrived, and a user may order the same thing twice on purpose.

A first attempt can also arrive after its retry, for example from a frozen process. So if a retry finds no trace of a
first attempt, the next equal first attempt gets the status 424.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from enum import Enum
from math import ceil

from starlette.requests import Request
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from .._concurrency._tasks import background
from .._lowlevel.storage import uplink_hint
from ..errors import AgentBusError, Conflict, HandlerFailed
from ..storage import Bucket
from ._endings import Ending
from ._frontend import Frontend, caller_of
from ._responses import announced_timeouts_s

ATTEMPT_HEADER = "x-stainless-retry-count"
RENEW_S = 300
LONGEST_TIMEOUT_S = 86_400
DEFAULT_TIMEOUT_S = 600
"""The time for which OpenAI's clients wait before they retry, unless they announce another time."""
REPEATED = (
    "the client has retried this request automatically, and another attempt may have reached the agent. Send an "
    "Idempotency-Key to get the answer of that attempt"
)


class _Marker(bytes, Enum):
    STARTED = b"started"
    NOT_STARTED = b"not started"
    OVERTAKEN = b"overtaken"  # A retry has started, and its first attempt has not arrived.


class MarkedRequest:
    """One attempt at a request that has `ATTEMPT_HEADER`. Equal requests of one user have the same `key`."""

    def __init__(
        self, frontend: Frontend, request: Request, key: str, respond: Callable[[], Awaitable[ASGIApp]]
    ) -> None:
        self._frontend = frontend
        self._caller = caller_of(request)
        self._key = key
        self._respond = respond
        self._is_retry = request.headers[ATTEMPT_HEADER] != "0"
        self._revision: int | None = None  # of the marker, if it stands for this attempt alone
        timeout_s = max(announced_timeouts_s(request.headers), default=DEFAULT_TIMEOUT_S)
        self._ttl_s = ceil(min(timeout_s, LONGEST_TIMEOUT_S)) + 2 * RENEW_S

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        refusal = Ending(HandlerFailed(REPEATED), started=True).http_response()
        if uplink_hint(self._frontend.ctx.transport):  # This server stores nothing, so no retry is provably safe.
            await (refusal if self._is_retry else await self._respond())(scope, receive, send)
            return
        bucket = await self._frontend.store.own()
        if not await self._mark(bucket):
            await refusal(scope, receive, send)
            return

        async def unmark_and_send(message: Message) -> None:
            if message["type"] == "http.response.start" and message["status"] != 200:
                await self._unmark(bucket)
            await send(message)

        try:
            response = await self._respond()
        except Exception:
            await self._unmark(bucket)
            raise
        async with background(self._renew(bucket), "retry marker"):
            await response(scope, receive, unmark_and_send)

    async def _mark(self, bucket: Bucket) -> bool:
        """Store that this attempt starts. Return False if it must not start."""
        with suppress(Conflict):
            marker = _Marker.OVERTAKEN if self._is_retry else _Marker.STARTED
            self._revision = await bucket.create(self._key, marker.value, ttl_s=self._ttl_s)
            return True
        while (entry := await bucket.get(self._key)) is not None:
            earlier = _Marker(entry.value)
            if self._is_retry and earlier is not _Marker.NOT_STARTED:
                return False
            with suppress(Conflict):
                revision = await bucket.update(self._key, _Marker.STARTED.value, entry.revision, ttl_s=self._ttl_s)
                self._revision = revision if earlier is _Marker.NOT_STARTED else None
                return earlier is not _Marker.OVERTAKEN
        return await self._mark(bucket)  # The marker has expired.

    async def _unmark(self, bucket: Bucket) -> None:
        """Permit a retry, unless this attempt or an equal request may have run."""
        if self._revision is not None and not self._caller.started:
            with suppress(AgentBusError):
                await bucket.update(self._key, _Marker.NOT_STARTED.value, self._revision, ttl_s=self._ttl_s)

    async def _renew(self, bucket: Bucket) -> None:
        while True:
            await asyncio.sleep(RENEW_S)
            with suppress(AgentBusError):
                entry = await bucket.get(self._key)
                await bucket.put(self._key, entry.value if entry else _Marker.STARTED.value, ttl_s=self._ttl_s)
