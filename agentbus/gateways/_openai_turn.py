"""Reads an agent's answer for OpenAI's chat API and Responses API.

Their clients can neither cancel nor reattach, and a Stop button only disconnects. So a disconnect cancels a durable
turn too, unless the client can return with an idempotency key, or the gateway itself has cut the connection.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Sequence
from contextlib import AsyncExitStack, suppress
from functools import partial
from typing import TYPE_CHECKING

from starlette.exceptions import HTTPException
from starlette.requests import Request

from .._concurrency._retry import retry
from ..conversations import Ask, Part
from ..conversations.sessions._supplied_history import check_declared
from ..conversations.sessions._tool_records import ToolRecords
from ..errors import AgentBusError, error_text
from ..storage.turns import TurnNotFound
from ._endings import Ending
from ._frontend import Frontend, caller_of, client_of, trace_of
from ._idempotency import HEADER
from ._openai_questions import ask_of

if TYPE_CHECKING:
    from .. import BehaviorDescription

ANNOUNCE_S, JOURNAL_S, CANCEL_S = 1.0, 10.0, 60.0
"""Seconds that a cancellation waits for the turn's id, for its journal, and for an absent agent or broker."""
POLL_S, RETRY_S = 0.01, 0.1


async def chat_behavior(frontend: Frontend, request: Request, agent: str) -> BehaviorDescription:
    if (behavior := (await frontend.entry(request, agent)).chat) is None:
        raise HTTPException(404, f"the agent {agent!r} does not answer `Ask`. Choose a model from /v1/models")
    check_declared(agent, behavior)
    return behavior


class ChatTurn:
    """One question to an agent. It is sent when `parts` or `whole` is read.

    Attributes:
        finish_reason: Why the answer has ended, in the terms of the chat API.
    """

    def __init__(
        self,
        frontend: Frontend,
        request: Request,
        agent: str,
        behavior: BehaviorDescription,
        messages: Sequence[Ask.Message],
        *,
        keeps_tools: bool = False,
    ) -> None:
        ask = ask_of(messages, request.headers.get(frontend.chat_header, ""), caller_of(request).request_id)
        ask.history.wants_tool_record = keeps_tools and ask.history.temporary and bool(behavior.history)
        self._recorded_session = caller_of(request).session(ask.session) if ask.history.wants_tool_record else ""
        self._agent = agent
        self._store = frontend.store
        self.call = frontend.calls.call(
            caller_of(request), ask, Part, to=agent, behavior=behavior, trace=trace_of(request)
        )
        self.finish_reason = "stop"
        self.tokens = self.input_tokens = 0
        self._drain, self._client = frontend.drain, client_of(request)
        self._cancels_turn = behavior.durable and HEADER not in request.headers

    @property
    def output_tokens(self) -> int:
        return max(0, self.tokens - self.input_tokens)

    async def tool_record(self) -> bytes:
        """Return the tool calls and results of a finished turn with `keeps_tools`, unless a named chat has them."""
        if not self._recorded_session:
            return b""
        return await ToolRecords(await self._store.sessions(), self._agent).fetch(self._recorded_session)

    async def whole(self) -> Ending:
        texts = list[str]()
        try:
            async for part in self.parts():
                if part.HasField("output"):
                    texts = [part.output]
                else:
                    texts.append(part.text)
        except AgentBusError as error:
            return self.call.ending(error, "".join(texts))
        return self.call.ending(None, "".join(texts))

    async def parts(self) -> AsyncGenerator[Part]:
        """Yield the answer. Closing or cancelling this generator stops the agent."""
        async with AsyncExitStack() as stack:
            for hooks in (self._drain.interrupts, self._client.aborts):
                hooks.add(self._keep_turn)
                stack.callback(hooks.discard, self._keep_turn)
            await stack.enter_async_context(self.call)
            try:
                async for part in self.call:
                    self.tokens = max(self.tokens, part.tokens)
                    self.input_tokens = max(self.input_tokens, part.input_tokens)
                    yield part
            except AgentBusError as error:
                if (reason := self.call.ending(error).finish_reason) is None:
                    raise
                self.finish_reason = reason
            except asyncio.CancelledError, GeneratorExit:
                if self._cancels_turn:
                    self._drain.spawn(self._cancel_turn(stack.pop_all()), "cancel a stopped turn")
                raise

    def _keep_turn(self) -> None:
        self._cancels_turn = False

    async def _cancel_turn(self, open_call: AsyncExitStack) -> None:
        ctx = self._client.ctx
        async with open_call:  # The request may still be on its way, and only an open call receives the turn's id.
            deadline = ctx.now() + ANNOUNCE_S
            while not self.call.turn and ctx.now() < deadline:  # noqa: ASYNC110
                await asyncio.sleep(POLL_S)
            turn = self.call.turn or self.call.id

        async def cancel() -> None:
            with suppress(TurnNotFound):  # The agent has dropped the request before it became a turn.
                await retry(partial(ctx.cancel, turn), TurnNotFound, RETRY_S, timeout_s=JOURNAL_S)

        try:
            await retry(cancel, AgentBusError, RETRY_S, timeout_s=CANCEL_S, only_if=lambda error: error.retryable)
        except AgentBusError as error:
            ctx.log.warning(
                "a durable turn continues, although its client has stopped it", turn=turn, error=error_text(error)
            )
