"""The routes below ``/agents/NAME/BEHAVIOR/turns/ID``, which start, signal and read a durable turn.

Ids are chosen by clients, so they can be guessed. Each route therefore uses a handle in the caller's own scope, in
which the turns of other callers, and the turns without an owner, do not exist.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager, suppress
from typing import TYPE_CHECKING, Any

from google.protobuf.message import Message
from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.responses import JSONResponse, Response
from starlette.routing import Route

from .._lowlevel import full_name
from .._lowlevel.turns import OwnerSpeaker, named_handle, redacted, submit_request, timeline_json
from ..conversations import Ask
from ..conversations.tools._codec import CallTool
from ..errors import AgentBusError, NoResponders, PayloadTooLarge, Refused, error_text
from ..storage.turns import TurnHandle, TurnNotFound, TurnState
from ..users import User
from ._calls import LOGGED_S
from ._endings import Ending
from ._frontend import Frontend, caller_of, client_of, trace_of
from ._http_messages import as_json, parse_body
from ._idempotency import HEADER, LONGEST_KEY
from ._quota import ENTRY_BYTES

if TYPE_CHECKING:
    from .. import BehaviorDescription

TURN_PATH = "/agents/{agent}/{behavior}/turns/{id}"
WAIT_S = 20.0
"""The default seconds for which a request for the result waits. It is below the timeouts of common proxies."""
LONGEST_WAIT_S = 300.0
_UNFINISHED = ("waiting", "running")
_CHAT_TYPES = (full_name(Ask), full_name(CallTool))
"""These messages name a user and a session, which only the routes that wait for the answer check and charge for."""


def has_turn_routes(behavior: BehaviorDescription) -> bool:
    """Return whether clients may use the routes of this module for a behavior."""
    return behavior.durable and full_name(behavior.request) not in _CHAT_TYPES


def signal_types(behavior: BehaviorDescription) -> dict[str, type[Message]]:
    """Return the signals that clients may send, by their full names."""
    return {full_name(each): each for each in behavior.signals if full_name(each) not in _CHAT_TYPES}


class TurnApi:
    """Serves the routes of one gateway."""

    def __init__(self, frontend: Frontend) -> None:
        self._frontend = frontend

    def routes(self) -> list[Route]:
        return [
            Route(TURN_PATH, self._submit, methods=["PUT"]),
            Route(TURN_PATH, self._state, methods=["GET"]),
            Route(TURN_PATH + "/result", self._result, methods=["GET"]),
            Route(TURN_PATH + "/timeline", self._timeline, methods=["GET"]),
            Route(TURN_PATH + "/signals/{type}", self._signal, methods=["POST"]),
        ]

    async def _submit(self, request: Request) -> Response:
        behavior, client = await self._behavior(request), client_of(request)
        agent, turn = request.path_params["agent"], _turn_id(request)
        message = await parse_body(behavior.request, await request.body())
        try:
            async with self._charged(request, message):
                await submit_request(_speaker(request), agent, behavior.name, message, turn, client.budget)
        except Refused as error:
            raise HTTPException(409, error_text(error)) from None
        return JSONResponse({"id": turn}, 202)

    async def _signal(self, request: Request) -> Response:
        async with self._handle(request) as (behavior, handle):
            kind = _signal_type(behavior, request.path_params["type"])
            message = await parse_body(kind, await request.body())
            key = request.headers.get(HEADER)
            if key is not None and not 0 < len(key) <= LONGEST_KEY:
                raise HTTPException(400, f"an Idempotency-Key needs 1 to {LONGEST_KEY} characters. Use a random UUID")
            try:
                async with self._charged(request, message):
                    await handle.signal(message, id=key)
            except Refused:
                advice = "Read its state. If it has failed, an operator can retry it"
                raise HTTPException(
                    409, f"the turn {handle.id!r} has ended, and accepts no signals. {advice}"
                ) from None
        return JSONResponse({"id": handle.id}, 202)

    async def _state(self, request: Request) -> Response:
        async with self._handle(request) as (_, handle):
            return JSONResponse(_state_json(handle, await handle.state()))

    async def _timeline(self, request: Request) -> Response:
        async with self._handle(request) as (_, handle):
            return JSONResponse(timeline_json(redacted(await handle.timeline())) | {"id": handle.id})

    async def _result(self, request: Request) -> Response:
        wait_s = _wait_s(request)
        async with self._handle(request) as (behavior, handle):
            if behavior.parts and not behavior.joins:
                raise HTTPException(400, f"{behavior.name} streams its reply. Read the `parts` of the turn's state")
            state = await handle.state()
            if state.status in _UNFINISHED and wait_s:
                await self._wait_for_end(handle, len(state.parts), wait_s)
                if not self._frontend.drain.stopping:  # Otherwise, the node may have closed. The client asks again.
                    state = await handle.state()
            if state.status in _UNFINISHED:
                return JSONResponse(_state_json(handle, state), 202)
            if isinstance(state.error, AgentBusError):
                return _ending(state.error).http_response()
            return JSONResponse(as_json(await handle.result()))

    async def _wait_for_end(self, handle: TurnHandle[Any], after: int, wait_s: float) -> None:
        """Return when the turn has ended, when the time is over, or when the gateway stops."""
        interrupts = self._frontend.drain.interrupts
        with suppress(TimeoutError, AgentBusError):  # The state shows whether an error was the turn's own.
            async with asyncio.timeout(wait_s) as timeout:

                def interrupt() -> None:
                    if not timeout.expired():
                        timeout.reschedule(0)

                interrupts.add(interrupt)
                try:
                    async with handle.follow(after=after) as answer:
                        async for _ in answer:
                            pass
                finally:
                    interrupts.discard(interrupt)

    async def _behavior(self, request: Request) -> BehaviorDescription:
        """Describe the method. Turns need no running agent, so its last description is used while it is away."""
        agent, name = request.path_params["agent"], request.path_params["behavior"]
        try:
            entry = await self._frontend.entry(request, agent)
        except NoResponders:
            if (entry := self._frontend.catalog.known.get(agent)) is None:
                raise
        behaviors = {each.name: each for each in entry.description.behaviors if has_turn_routes(each)}
        if name not in behaviors:
            known = ", ".join(behaviors) or "none"
            raise HTTPException(
                404, f"the agent {agent!r} offers no turns of {name[:100]!r}. Its behaviors with turns are: {known}"
            )
        return behaviors[name]

    @asynccontextmanager
    async def _handle(self, request: Request) -> AsyncGenerator[tuple[BehaviorDescription, TurnHandle[Any]]]:
        behavior, turn = await self._behavior(request), _turn_id(request)
        handle = named_handle(
            _speaker(request),
            request.path_params["agent"],
            behavior.name,
            turn,
            behavior.reply,
            request_type=full_name(behavior.request),
            is_streamed=behavior.parts,
        )
        try:
            yield behavior, handle
        except TurnNotFound:
            text = f"you have no turn {turn!r} of {behavior.name}. Check the id. A turn is removed a day after its end"
            raise HTTPException(404, text) from None

    @asynccontextmanager
    async def _charged(self, request: Request, message: Message) -> AsyncGenerator[None]:
        """Charge the client for a message that the block stores in the log. Raises `StorageFull`."""
        client, quotas = client_of(request), self._frontend.quotas
        if not client.is_listed:
            yield
            return
        await quotas.charge(client, message.ByteSize(), LOGGED_S)
        try:
            yield
        except Refused, TurnNotFound, PayloadTooLarge:
            quotas.add(client, -message.ByteSize() - ENTRY_BYTES, LOGGED_S)
            raise


def _speaker(request: Request) -> OwnerSpeaker:
    caller, trace = caller_of(request), trace_of(request)
    return OwnerSpeaker(caller.client.ctx.with_trace(trace) if trace else caller.client.ctx, caller.user or User())


def _turn_id(request: Request) -> str:
    if len(turn := request.path_params["id"]) > LONGEST_KEY:
        raise HTTPException(400, f"the id of a turn has more than {LONGEST_KEY} characters. Use a shorter id")
    return turn


def _signal_type(behavior: BehaviorDescription, name: str) -> type[Message]:
    """`name` is a full name, or a short name that only one of the types has."""
    types = signal_types(behavior)
    found = [types[name]] if name in types else [each for each in types.values() if each.DESCRIPTOR.name == name]
    if len(found) != 1:
        known = ", ".join(types) or "none"
        raise HTTPException(400, f"{name[:100]!r} is not a signal of {behavior.name}. Its signals are: {known}")
    return found[0]


def _wait_s(request: Request) -> float:
    with suppress(ValueError):
        if 0 <= (wait_s := float(request.query_params.get("wait_s", WAIT_S))) <= LONGEST_WAIT_S:
            return wait_s
    raise HTTPException(400, f"wait_s is not valid. Pass a number of seconds from 0 to {LONGEST_WAIT_S:g}")


def _ending(error: AgentBusError) -> Ending:
    return Ending(error, started=True)


def _state_json(handle: TurnHandle[Any], state: TurnState[Any]) -> dict[str, Any]:
    shown: dict[str, Any] = {"id": handle.id, "status": state.status, "parts": [*map(as_json, state.parts)]}
    if isinstance(state.error, AgentBusError):
        shown["error"] = _ending(state.error).http_error
    return shown
