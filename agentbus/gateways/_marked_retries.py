"""Keeps the automatic retries of OpenAI's clients from running a handler twice.

These clients repeat a request after a broken connection, without an idempotency key, but they number their attempts in
a header. Each attempt stores a marker of its content before the handler can start, and removes the marker if the
handler provably never ran. A retry that finds a marker gets the status 424. It cannot join the earlier attempt, because
a gateway never knows whether an answer has arrived, and a user may order the same thing twice on purpose.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from math import ceil

from starlette.requests import Request
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from .._concurrency._tasks import background
from .._lowlevel.storage import uplink_hint
from ..errors import AgentBusError, Conflict, HandlerFailed
from ..storage import Bucket, Delete
from ._endings import Ending
from ._frontend import Frontend, caller_of
from ._responses import announced_timeouts_s

ATTEMPT_HEADER = "x-stainless-retry-count"
RENEW_S = 300
LONGEST_TIMEOUT_S = 86_400
DEFAULT_TIMEOUT_S = 600
"""The time for which OpenAI's clients wait before they retry, unless they announce another time."""
REPEATED = (
    "this request is an automatic retry, and an earlier attempt may have reached the agent. Send an Idempotency-Key "
    "to get the answer of the first attempt"
)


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
        timeout_s = max(announced_timeouts_s(request.headers), default=DEFAULT_TIMEOUT_S)
        self._ttl_s = ceil(min(timeout_s, LONGEST_TIMEOUT_S)) + 2 * RENEW_S

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        response = await self._respond()
        refusal = Ending(HandlerFailed(REPEATED), started=True).http_response()
        if uplink_hint(self._frontend.ctx.transport):  # This server stores nothing, so no retry is provably safe.
            await (refusal if self._is_retry else response)(scope, receive, send)
            return
        bucket = await self._frontend.store.own()
        revision = None
        try:
            revision = await bucket.create(self._key, b"1", ttl_s=self._ttl_s)
        except Conflict:
            if self._is_retry:
                await refusal(scope, receive, send)
                return
            await self._mark(bucket)  # The new revision keeps the other request from removing the marker.

        async def unmark_and_send(message: Message) -> None:
            is_error = message["type"] == "http.response.start" and message["status"] != 200
            if is_error and revision is not None and not self._caller.started:
                with suppress(AgentBusError):
                    await bucket.commit([Delete(self._key, revision, ttl_s=RENEW_S)])
            await send(message)

        async with background(self._renew(bucket), "retry marker"):
            await response(scope, receive, unmark_and_send)

    async def _mark(self, bucket: Bucket) -> None:
        await bucket.put(self._key, b"1", ttl_s=self._ttl_s)

    async def _renew(self, bucket: Bucket) -> None:
        while True:
            await asyncio.sleep(RENEW_S)
            with suppress(AgentBusError):
                await self._mark(bucket)
