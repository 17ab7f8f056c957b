"""`TurnHandle`, through which any process reads and controls a turn by the id that its caller has chosen.

A handle holds only a `TurnAddress`. Each call finds the turn again, first by its receipt, and then in the log, where a
submitted request waits until a host accepts it.
"""

# pyright: reportPrivateUsage=false
import asyncio
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from hashlib import sha256
from typing import NamedTuple

from google.protobuf.empty_pb2 import Empty
from google.protobuf.message import Message

from .. import _upward as upward
from .._support._storage_defaults import STORAGE_S
from ..agents._cross_thread_calls import in_loop
from ..agents._enclosing_permits import check_wait_for_turn
from ..agents._handler_context import bus_of
from ..agents._request_and_gather import Speaker
from ..agents._streamed_replies import Answer
from ..declared._sender_conflicts import parser_for
from ..errors import ConfigurationError, NotConnected, Refused, StorageFailed
from ..messaging._encoding._caller_scope import CallerScope
from ..storage._key_value_bucket import Bucket
from ..storage._store_access import get_confirmed
from ..storage._timelines._model import Timeline
from ..storage.turns._model import TurnNotFound, TurnState
from ..transports._format_version import migration_time_s
from ._addresses import TurnAddress
from ._awaiting import register_waiting
from ._caller_checks import ask_to_read
from ._codec import CancelTurn, JoinTurn, TurnCancelled, TurnJoined, TurnReceipt
from ._earlier_owners import earlier_chosen_turns
from ._failed_turns import read_failed
from ._journal_feed import JournalFeeds
from ._journal_reader import SHORTEST_WAIT_S, FollowedAnswer, state_of
from ._journal_store import JournalStore
from ._journal_tail import JournalTail
from ._journal_writer import key_of
from ._manual_retry import request_retry
from ._parked_turns import REDELIVERY_S
from ._replaying_context import TurnContext
from ._submitted_events import SubmittedEvent, SubmittedEvents
from ._submitting import other_request
from ._turn_lookup import FoundTurn, find_receipt
from ._waiting import POLL_S, RETRY_S, TurnWaiter

LISTING_S = 5.0
"""Seconds after its end within which a failed turn is listed."""


class LocatedTurn(NamedTuple):
    """The result of `locate`.

    Attributes:
        turn: The latest journal. Unless `has_journal`, it may not exist, and the request may still join another turn.
        receipt: The receipt, once a host has accepted the turn.
        event: Until then, the submitted request.
    """

    turn: FoundTurn
    has_journal: bool
    receipt: TurnReceipt | None = None
    event: SubmittedEvent | None = None


async def locate(speaker: Speaker, address: TurnAddress, request_type: str = "") -> LocatedTurn:
    """Find the turn with an address. Call this in the node's event loop. Raises `TurnNotFound` and `Refused`."""
    port, agent, owner = speaker._port(), address.agent, address.owner
    bus = port.bus
    bucket = await bus.shared(JournalStore).bucket()
    if (receipt := await find_receipt(bus, bucket, address, request_type)) is not None:
        if address.content and receipt.content != address.content:
            raise other_request(address)
        return LocatedTurn(FoundTurn(agent, receipt.turn, owner), True, receipt)
    event, _ = await bus.shared(SubmittedEvents).read(port, address.topic, owner, request_type)
    if event is not None:
        if address.content and event.asked is not None and sha256(event.asked.request).digest() != address.content:
            raise other_request(address)
        # A journal's first value precedes the receipt, which another request can win. A cancellation adds a value.
        has_journal = await get_confirmed(bucket, f"{key_of(agent, event.turn)}.1") is not None
        return LocatedTurn(FoundTurn(agent, event.turn, owner), has_journal, event=event)
    if migration_time_s(bus.transport):
        for each in await earlier_chosen_turns(bus, bucket, agent, address.id, CallerScope(owner)):
            if (found := FoundTurn(*each)).owner == owner:
                return LocatedTurn(found, True)
    raise TurnNotFound(
        f"{address} does not exist. Check to= and id=. A turn is removed a day after its end, and a turn that was "
        "started for a gateway's user has an id that only this user can use."
    )


def named_handle[R: Message](
    speaker: Speaker,
    agent: str,
    method: str,
    chosen: str,
    reply: type[R] = Empty,
    *,
    owner: str | None = None,
    content: bytes = b"",
    request_type: str = "",
    is_streamed: bool = False,
    signals: Sequence[type[Message]] | None = None,
) -> TurnHandle[R]:
    """Return a handle for a caller that lacks the agent's class.

    Args:
        chosen: The id that the turn's caller has chosen.
        reply: The type of the chunks. With the default, their fields are unknown fields of an `Empty`.
        owner: The `CallerScope.owner` of the turn. The default is the scope of `speaker`.
        content: See `TurnAddress`.
        request_type: The full name of the request's type, which saves two reads in each call.
        is_streamed: Whether the method yields chunks, which only its agent can join.
        signals: The method's ``signals=``. Without them, `TurnHandle.signal` does not check the type.
    """
    address = TurnAddress(agent, method, chosen, speaker._caller_scope().owner if owner is None else owner, content)
    return TurnHandle(speaker, address, reply, request_type, is_streamed=is_streamed, signals=signals)


class TurnHandle[R: Message]:
    """Reads and controls one durable turn. `Node.submit` and `Node.turn` return it. See docs/guides/turns.md.

    A handle only names its turn, so you need not keep or close it::

        await node.submit(Shop.sell, order, to="shop", id="order-7")
        outcome = await node.turn(Shop.sell, to="shop", id="order-7").result()  # in any process, later

    After a retry, the handle refers to the new attempt. All methods raise `TurnNotFound` if no turn has the id, and the
    error of the method's middleware if that refuses the caller.
    """

    __slots__ = ("_address", "_is_streamed", "_reply", "_request_type", "_signals", "_speaker")

    def __init__(
        self,
        speaker: Speaker,
        address: TurnAddress,
        reply: type[R],
        request_type: str,
        *,
        is_streamed: bool,
        signals: Sequence[type[Message]] | None,
    ) -> None:
        self._speaker = speaker
        self._address = address
        self._reply = reply
        self._request_type = request_type
        self._is_streamed = is_streamed
        self._signals = signals

    def __repr__(self) -> str:
        return f"<TurnHandle of {self._address}>"

    @property
    def id(self) -> str:
        """The id with which `Node.turn` returns this handle again."""
        return self._address.id

    async def state(self) -> TurnState[R]:
        """Return the status of the turn and its chunks so far, without waiting for the turn."""
        return await in_loop(self._speaker._port(), self._state)

    async def result(self) -> R:
        """Wait for the end of the turn, and return its reply or raise its error.

        The call has no time limit, so put `asyncio.timeout` around it if you need one. The turn continues if the call
        is cancelled. In a durable turn, the call is a step, and the calling turn is parked while it waits.

        The chunks of a streaming method are joined by its agent, which must be running, and needs a `join` function.
        """
        check_wait_for_turn(may_park=isinstance(self._speaker, TurnContext))
        if isinstance(ctx := self._speaker, TurnContext):
            return await ctx.step(f"result of {self._address}", self._parked_result, patience_s=0)
        return await in_loop(self._speaker._port(), self._result)

    def follow(self, *, after: int = 0) -> Answer[R]:
        """Read the chunks of the turn, as in ``async with turn.follow() as answer: async for part in answer: ...``.

        Leaving the block does not end the turn.

        Args:
            after: The number of chunks to skip.
        """
        check_wait_for_turn(may_park=False)
        return self._answer(after)

    def _answer(self, after: int) -> Answer[R]:
        return FollowedAnswer(self._speaker, self.id, self._reply, after, self._accepted)

    async def signal(self, message: Message, *, id: str | None = None) -> None:  # noqa: A002 - as in `submit`
        """Store a message for the turn's `Context.receive`. No host has to run. See docs/turn-rules.md#signals.

        In an entity, the signal is stored with the state. A repeated handler or turn sends it only once. The method's
        middleware does not see signals.

        Args:
            message: An instance of a class in the method's ``signals=``, of up to 256 KiB.
            id: The turn receives only the first signal of this type with this id, whoever sends it.

        Raises:
            TurnEnded: The turn has ended, and has not received a signal with this id.
            Refused: This sender has used the id for a signal with other content.
            ConfigurationError: The method does not declare the message's type.
            AgentBusError: The errors of a durable `publish`.
        """
        await upward.send_signal(
            self._speaker, self._address, message, id, declared=self._signals, request_type=self._request_type
        )

    async def cancel(self) -> None:
        """Cancel the turn permanently, unless it has ended.

        Raises:
            Refused: The turn has failed, and its `on_final_failure` hook is running. That hook is not interrupted.
            NoResponders: No node hosts its agent.
        """
        address = self._address
        located = await in_loop(self._speaker._port(), self._locate)
        request = CancelTurn(id=located.turn.id)
        if not located.has_journal:
            request.submitted.CopyFrom(CancelTurn.Submitted(method=address.method, id=address.id, owner=address.owner))
        await self._speaker.request(request, TurnCancelled, to=address.agent, timeout_s=STORAGE_S)

    async def retry(self) -> None:
        """Continue a failed turn. Its finished steps keep their results, and the failed step runs again.

        Raises:
            Refused: The turn is not listed as failed, or a retry could repeat or skip an effect. An operator decides
                about such a turn with ``agentbus turn retry``.
            NoResponders: No node hosts its agent.
        """
        await in_loop(self._speaker._port(), self._retry)

    async def timeline(self, *, results: bool = False) -> Timeline:
        """Return what has happened to the turn so far. No host has to run. See docs/guides/timelines.md.

        Args:
            results: Whether to include the results of the steps and the received signals, which can contain secrets.
        """
        read = partial(upward.read_turn_timeline, self._speaker, self._address, self._request_type, results=results)
        return await in_loop(self._speaker._port(), read)

    # -- in the node's event loop --------------------------------------------------------------------------------------

    async def _locate(self) -> LocatedTurn:
        return await locate(self._speaker, self._address, self._request_type)

    async def _bucket(self) -> Bucket:
        return await bus_of(self._speaker).shared(JournalStore).bucket()

    async def _state(self) -> TurnState[R]:
        located = await self._locate()
        if not located.has_journal:
            return TurnState(agent=self._address.agent, status="waiting", parts=())
        bucket = await self._bucket()
        state = await state_of(bucket, located.turn, self.id, self._reply)
        await ask_to_read(self._speaker, bucket, located.turn)
        return state

    async def _accepted(self) -> FoundTurn:
        """Wait until the turn has a journal, through any outage of the broker."""
        feeds = bus_of(self._speaker).shared(JournalFeeds)
        pause_s = 10 * SHORTEST_WAIT_S
        while True:
            try:
                located = await self._locate()
                if located.has_journal:
                    return located.turn
                tail = JournalTail(feeds, await self._bucket(), key_of(*located.turn[:2]), self.id)
            except StorageFailed, NotConnected:
                await asyncio.sleep(RETRY_S)
                continue
            try:  # The first read does not wait. A request that joins another turn causes no notice.
                if await tail.next(0, pause_s) or await tail.next(0, max(pause_s, feeds.poll_pause_s)):
                    with suppress(TurnNotFound):
                        await tail.next(1, pause_s)  # The receipt decides which turn answers, and precedes the claim.
            finally:
                tail.close()
            pause_s = min(2 * pause_s, POLL_S)

    async def _result(self) -> R:
        async with self._answer(0) as answer:
            chunks = [chunk async for chunk in answer]
        return await self._joined(chunks)

    async def _joined(self, chunks: list[R]) -> R:
        if not self._is_streamed:
            if len(chunks) != 1:
                raise ConfigurationError(f"{self._address} has a streaming reply. Read it with follow().")
            return chunks[0]
        request = JoinTurn(id=(await self._locate()).turn.id, behavior=self._address.method)
        joined = await self._speaker.request(request, TurnJoined, to=self._address.agent, timeout_s=STORAGE_S)
        return parser_for(self._reply, joined.declaration)(joined.answer)

    async def _parked_result(self) -> R:
        ctx = self._speaker
        assert isinstance(ctx, TurnContext)
        waiter = TurnWaiter(ctx)
        while True:
            pause_s = RETRY_S
            with suppress(StorageFailed, NotConnected):
                located = await self._locate()
                await register_waiting(ctx, *located.turn[:2])
                journal = await bus_of(ctx).shared(JournalStore).journal(*located.turn[:2])
                if (end := (await journal.read()).ended) is not None:
                    if end.failure is not None:
                        await register_waiting(ctx, *located.turn[:2], has_failed=True)
                    break
                # A request without a journal may have joined another turn meanwhile.
                if (await self._locate()).turn == located.turn:
                    pause_s = REDELIVERY_S
            await waiter.wait(pause_s)
        return await self._result()

    async def _retry(self) -> None:
        located, bucket = await self._locate(), await self._bucket()
        status = (await self._state()).status
        if status != "failed":
            raise Refused(f"{self._address} is {status}. Only a failed turn can be retried.")
        time = asyncio.get_running_loop().time
        until_s = time() + LISTING_S
        while (failed := await read_failed(bucket, *located.turn[:2])) is None:
            if (await self._locate()).turn != located.turn:  # Another caller has retried it.
                return
            if time() >= until_s:
                raise Refused(
                    f"{self._address} is not listed as failed, because it was refused or dismissed, or because its "
                    "caller has received the error. Send the request with `request` and the same id, or use a new id."
                )
            await asyncio.sleep(2 * SHORTEST_WAIT_S)
        await request_retry(self._speaker, failed, is_by_caller=True)
