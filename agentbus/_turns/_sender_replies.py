"""Gives each sender of a turn the reply that the middleware returns for that sender.

A journal holds what the middleware has returned for the turn's requester. Another sender may repeat the request, as the
copies of a service do, and the middleware may hide more from that sender. So the middleware runs once more, and its
handler returns the method's own reply. `follow` reads the journal without the agent, and can only be refused.
"""

from __future__ import annotations

from copy import deepcopy
from typing import NamedTuple

from google.protobuf.message import Message

from ..agents._behavior_specs import RpcSpec
from ..agents._handler_context import Context, bus_of, host_of
from ..agents._turn_middleware import MiddlewareCall, TurnMiddleware
from ..declared._sender_conflicts import parse_with_declaration
from ..errors import Refused, TurnCancelled
from ._caller_checks import LARGEST_REQUEST, CallerCheckContext, admitted_request, checked_reply, read_admission
from ._codec import decode_outcome
from ._journal_feed import JournalFeeds
from ._journal_reader import BEGUN_S, JournalReader
from ._journal_store import JournalStore
from ._machine import FINAL_REPLY, METHOD_REPLY, StepId
from ._replay_state import ReplayState


class SenderReplies(NamedTuple):
    """The replies of one turn with custom middleware, for the sender of `ctx`."""

    middleware: TurnMiddleware
    spec: RpcSpec
    request: Message
    ctx: CallerCheckContext
    turn: str

    async def for_requester(self, joined: Message) -> Message:
        """Return the reply of a completed turn whose chunks are `joined`."""
        replay = await _read(self.ctx, self.turn)
        if FINAL_REPLY not in replay.outcomes:  # An earlier release has stored the reply without the middleware.
            return await self.through_middleware(joined)
        replaced = self._value(replay, FINAL_REPLY)
        return joined if replaced is None else replaced

    async def for_other_sender(self, joined: Message) -> Message:
        """Like `for_requester`. Raises `Refused` and the errors of the middleware."""
        replay = await _read(self.ctx, self.turn)
        own = self._value(replay, METHOD_REPLY) if METHOD_REPLY in replay.outcomes else joined
        if own is None:
            raise Refused(
                f"the middleware cannot produce the reply of the turn {self.turn!r} for {self.ctx.sender!r}, because "
                f"the method's reply is over {LARGEST_REQUEST >> 10} KiB. Make this call as the turn's requester."
            )
        return await self.through_middleware(own)

    async def through_middleware(self, result: Message | Exception) -> Message:
        """Run the middleware around a handler that returns or raises `result`."""

        async def stored(_message: Message, _ctx: Context) -> Message:
            if isinstance(result, Exception):
                raise result
            return deepcopy(result)

        self.ctx.middleware_call = MiddlewareCall(stored)
        return checked_reply(self.spec, await self.middleware.handler(deepcopy(self.request), self.ctx))

    async def passes_on(self, failure: Exception) -> bool:
        """Return whether the middleware leaves the turn's error as it is."""
        text = str(failure)
        try:
            await self.through_middleware(failure)
        except Exception as error:
            return str(error) == text
        return False

    def _value(self, replay: ReplayState, fact: StepId) -> Message | None:
        value = decode_outcome(replay.outcomes[fact], f"turn {self.turn}")
        return None if value is None else parse_with_declaration(self.spec.reply, value)


async def _read(ctx: Context, turn: str) -> ReplayState:
    return await (await bus_of(ctx).shared(JournalStore).journal(ctx.me, turn)).read()


async def has_other_requester(ctx: Context, turn: str) -> bool:
    """Return whether custom middleware has admitted a turn for another sender than the sender of `ctx`."""
    admission = await read_admission(await bus_of(ctx).shared(JournalStore).bucket(), ctx.me, turn)
    return admission is not None and admission.sender != ctx.sender


async def _replies_for_reader(ctx: Context, turn: str) -> SenderReplies | None:
    """Return None if a reader that has passed `check_reader` gets the stored reply."""
    admission = await read_admission(await bus_of(ctx).shared(JournalStore).bucket(), ctx.me, turn)
    if admission is None or admission.sender == ctx.sender:
        return None
    host = host_of(ctx)
    middleware = host.turn_middleware.get(admission.behavior)
    if middleware is None or not middleware.is_custom:
        return None
    spec = next(each for each in host.behaviors.rpc if each.name == admission.behavior)
    return SenderReplies(middleware, spec, admitted_request(spec, admission), CallerCheckContext(ctx), turn)


async def _chunks(ctx: Context, spec: RpcSpec, turn: str) -> list[Message]:
    bus = bus_of(ctx)
    feeds, bucket = bus.shared(JournalFeeds), await bus.shared(JournalStore).bucket()
    found: list[Message] = []
    async with JournalReader(feeds, bucket, turn, spec.reply, agent=ctx.me, begun_s=BEGUN_S) as parts:
        while (part := await parts.next()) is not None:
            found.append(part)
    return found


async def joined_reply(ctx: Context, spec: RpcSpec, turn: str) -> bytes:
    """Return the serialized reply for a reader that does not stream."""
    assert spec.join is not None
    chunks = await _chunks(ctx, spec, turn)
    if spec.name in host_of(ctx).turn_middleware:
        if (replies := await _replies_for_reader(ctx, turn)) is not None:
            return (await replies.for_other_sender(spec.join(chunks))).SerializeToString()
        outcome = None if spec.single_reply else (await _read(ctx, turn)).outcomes.get(FINAL_REPLY)
        if outcome is not None and (replaced := decode_outcome(outcome, f"turn {turn}")) is not None:
            return parse_with_declaration(spec.reply, replaced).SerializeToString()
    return spec.join(chunks).SerializeToString()


async def check_stored_reply(ctx: Context, turn: str) -> bool:
    """Raise an error if a journal has a reply or an error that the middleware would not give to this reader.

    Return False if the reply cannot be checked yet.
    """
    if (replies := await _replies_for_reader(ctx, turn)) is None:
        return True
    replay = await _read(ctx, turn)
    failure = None if replay.ended is None else replay.ended.failure
    if failure is not None:
        is_same = isinstance(failure, TurnCancelled) or await replies.passes_on(failure)
    elif replies.spec.single_reply and (replay.ended is not None or FINAL_REPLY in replay.outcomes):
        stored = (await _chunks(ctx, replies.spec, turn))[-1]
        is_same = await replies.for_other_sender(stored) == stored
    else:
        return not replies.spec.single_reply  # The chunks of a streaming reply do not pass the middleware.
    if not is_same:
        raise Refused(
            f"the middleware of {ctx.me}.{replies.spec.name} gives {ctx.sender!r} another reply than it gave the "
            f"requester of the turn {turn!r}. Repeat the request with its id instead, to get that reply."
        )
    return True
