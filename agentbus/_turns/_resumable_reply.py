"""Finishes a call from the journal of its durable turn, after the process that served the call was lost.

The caller reads the journal itself, from the first part that it has not received. A silent journal proves nothing,
because a step may take days. So the caller pings the agent during silence: a process that hosts the agent either runs
the turn or takes it over. The call fails only after `CONTINUE_S` with neither a new part nor an answered ping. A
request with an id is then sent again until its deadline, as after any other interruption.

The caller can get `TurnInterrupted` for a turn that never started, if the agent's process died while it was storing the
request and no other process hosts the agent. `Node.follow` then raises `TurnNotFound`, even when the agent runs again.
If another process hosts the agent, the caller gets a retryable error instead.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from functools import partial

from google.protobuf.message import Message

from .._support._storage_defaults import STORAGE_S
from ..declared._sender_conflicts import identified
from ..errors import AgentBusError, Busy, DeadlineExceeded, NoResponders, NotConnected, StorageFailed
from ..messaging._bus import Bus
from ..messaging._encoding._serialization import Pace, Signs
from ..messaging._ports._reply_stream_reader import ResponderStream, StreamingCall
from ..messaging._ports._sending_port import Port
from ..messaging._requests._request_call import RequestCall, Responder
from ..storage._key_value_bucket import Bucket
from ..storage.turns._model import SILENT_S, TurnInterrupted
from ._caller_checks import read_admission
from ._codec import JoinTurn, TurnCancelled, TurnJoined, TurnWoken, WakeTurn, WithdrawTurn
from ._journal_feed import JournalFeed, JournalFeeds
from ._journal_reader import JournalReader
from ._journal_store import JournalStore
from ._journal_writer import key_of
from ._machine import PartEntry, TurnEnded
from ._parked_turns import read_wait
from ._waiting_callers import LEAVING_S, watching_outages

CONTINUE_S = 60.0
"""Seconds that a caller waits for another process to continue its turn."""
PING_S = 5.0
"""Seconds of silence in the journal before each ping."""
CLAIM_S = SILENT_S + 2.0
"""Seconds within which a process claims a stored request, even if the first delivery went to a dead process."""
ANSWER_S = 2.0
"""Seconds that the agent has to answer a ping."""
RETRY_S = 1.0
"""Seconds between two attempts while the broker or the agent cannot be reached."""


async def read_on(call: RequestCall, responder: Responder, lost: AgentBusError) -> None:
    """Delivers the rest of the answer to a call. `lost` is the error that would have ended the call."""
    assert isinstance(call.port, Port)
    assert responder.turn is not None
    kind = responder.turn.type
    reader = _ResumingReader(call.port, responder.source, responder.turn, lost)
    reader.report = partial(setattr, call, "status")
    try:
        if isinstance(call, StreamingCall) and isinstance(responder, ResponderStream):
            reader.parts, put = responder.got, call.reading.put
            error = await reader.read(lambda payload: put((responder, kind, payload)))
            call.interruption = reader.interruption
            call.end_resumed(responder, error)
            return
        call.until_s = call.ends_s  # a deadline that the caller has not set does not run during the takeover
        outcome = await reader.read(None) or await reader.join(responder.turn.behavior)
        if isinstance(outcome, bytes):
            call.answer(kind, responder.source, outcome)
        else:
            call.interruption = reader.interruption
            call.fail(outcome)
    finally:  # the first process may be alive, and still be sending parts
        call.port.bus.heartbeats.leave(call, responder)


class _AnsweredPings(dict[str, float]):
    """The loop time of each agent's last answer. A node's readers share it, because there may be thousands."""

    def __init__(self, _bus: Bus) -> None:
        super().__init__()


class _ResumingReader:
    """Reads one journal through outages of the broker.

    Attributes:
        report: receives the outage for which the turn waits.
        parts: how many parts the caller has received.
        interruption: the error that the reader returns if it gives up. Any other error is the turn's own outcome.
    """

    def __init__(self, port: Port, agent: str, note: Signs.Turn, lost: AgentBusError) -> None:
        self._port = port
        self.report: Callable[[str], None] = lambda _: None
        self._agent = agent
        self._note = note
        self._turn = note.id
        self._lost = lost
        self._now = port.bus.loop.time
        self._alive_s = self._now()
        self._must_check_chunk = True
        self.parts = 0
        self.interruption = lost

    async def read(self, deliver: Callable[[bytes], None] | None) -> AgentBusError | None:
        """Reads to the turn's end, and passes each new part to `deliver`. Returns the answer's error, if it has one."""
        while True:
            try:
                return await self._follow(deliver)
            except AgentBusError as error:
                if not await self._may_retry(error):
                    return self._interrupted(f"its journal cannot be read ({error})")

    async def join(self, behavior: str) -> bytes | AgentBusError:
        """The whole answer of a turn that has ended. Only the agent has the function that joins the parts."""
        port, asked = self._port, JoinTurn(id=self._turn, behavior=behavior)
        while True:
            try:
                joined = await port.request(port.route_to(asked, TurnJoined, self._agent, 0), asked, STORAGE_S, "")
            except AgentBusError as error:
                if not await self._may_retry(error):
                    return self._interrupted(f"its parts could not be joined ({error})")
            else:
                assert isinstance(joined, TurnJoined)
                return identified(joined.answer, joined.declaration)

    async def _follow(self, deliver: Callable[[bytes], None] | None) -> AgentBusError | None:
        bucket = await self._port.bus.shared(JournalStore).bucket()
        feed = await self._feed_if_parked(bucket)
        feeds = self._port.bus.shared(JournalFeeds)
        journal = JournalReader(feeds, bucket, self._turn, Message, agent=self._agent, after=self.parts, feed=feed)
        async with journal, watching_outages(journal, self.report, self._report_wait):
            while True:
                left_s = self._alive_s + CONTINUE_S - self._now()
                entry = await _next(journal, min(PING_S, max(RETRY_S, left_s)))
                if entry is not None:
                    self._alive_s = self._now()
                may_be_reply = isinstance(entry, PartEntry) and deliver is not None and self._must_check_chunk
                if may_be_reply or (isinstance(entry, TurnEnded) and entry.failure is not None):
                    await self._check_other_sender(bucket)
                if isinstance(entry, TurnEnded):
                    assert entry.failure is None or isinstance(entry.failure, AgentBusError)
                    return entry.failure
                if entry is not None:
                    if deliver is not None:
                        self.parts += 1
                        deliver(entry.payload)
                elif (error := await self._check(journal.values)) is not None:
                    return error

    async def _check_other_sender(self, bucket: Bucket) -> None:
        """Raise `Refused` if the journal has a result for another sender, which the middleware would change."""
        admission = await read_admission(bucket, self._agent, self._turn)
        if admission is None or admission.sender == self._port.source:
            self._must_check_chunk = False
            return
        port, asked = self._port, JoinTurn(id=self._turn)
        verdict = await port.request(port.route_to(asked, TurnJoined, self._agent, 0), asked, STORAGE_S, "")
        assert isinstance(verdict, TurnJoined)
        self._must_check_chunk = verdict.is_provisional

    async def _feed_if_parked(self, bucket: Bucket) -> JournalFeed | None:
        """Thousands of callers may wait for parked turns. The next run sends them updates, which saves reads."""
        if isinstance(self._lost, Busy) and (wait := await read_wait(bucket, self._agent, self._turn)) and wait.address:
            return self._port.bus.shared(JournalFeeds).open(key_of(self._agent, self._turn), is_caller=True)
        return None

    async def _report_wait(self, question: int) -> None:
        await asyncio.sleep(LEAVING_S)
        await self._answers(WakeTurn(id=self._turn, question=question), TurnWoken)

    async def _check(self, values: int) -> AgentBusError | None:
        """Return the error that ends the call while a journal with this many values is silent, if any."""
        if self._note.pending and values <= 1:  # the request may be in the log, on its way there, or lost
            if self._now() - self._alive_s < CLAIM_S:
                return None
            if self._note.repeatable:
                return self._lost
            if await self._answers(WithdrawTurn(id=self._turn), TurnCancelled):  # the journal shows the outcome
                self._alive_s = self._now()
                return None
        if not values and not await self._is_stored():
            return self._lost  # nothing was done, so the request may be sent again
        is_queued = values > 1 or not self._note.pending  # A queued turn can wait long behind other turns.
        if is_queued and await self._is_hosted():
            self._alive_s = self._now()
        elif self._now() - self._alive_s >= CONTINUE_S:
            doubt = "" if is_queued else ". The agent has not confirmed the turn, so it may never start"
            return self._interrupted(f"no process has continued it within {CONTINUE_S:g} s{doubt}")
        return None

    async def _is_hosted(self) -> bool:
        pings = self._port.bus.shared(_AnsweredPings)
        if self._agent not in pings or self._now() - pings[self._agent] > RETRY_S:
            if not await self._answers(Pace(), Pace):
                return False
            pings[self._agent] = self._now()
        return True

    async def _is_stored(self) -> bool:
        return await (await self._port.bus.shared(JournalStore).journal(self._agent, self._turn)).exists()

    async def _answers(self, request: Message, reply: type[Message]) -> bool:
        with suppress(AgentBusError):
            await self._port.request(self._port.route_to(request, reply, self._agent, 0), request, ANSWER_S, "")
            return True
        return False

    async def _may_retry(self, error: AgentBusError) -> bool:
        passing = isinstance(error, StorageFailed | NotConnected | NoResponders | DeadlineExceeded | Busy)
        if not passing or self._now() - self._alive_s >= CONTINUE_S:
            return False
        await asyncio.sleep(RETRY_S)
        return True

    def _interrupted(self, why: str) -> AgentBusError:
        self.interruption = TurnInterrupted(
            f"the durable turn {self._turn!r} of agent {self._agent!r} was interrupted, and {why}. Read the "
            f"answer later with follow({self._turn!r}, ..., after={self.parts}). Send the request again only if it has "
            "an id=, because the work would otherwise be done twice.",
            turn=self._turn,
        )
        return self.interruption


async def _next(journal: JournalReader[Message], timeout_s: float) -> PartEntry | TurnEnded | None:
    """The next entry, or None if none comes in time."""
    try:
        async with asyncio.timeout(timeout_s):
            return await journal.entry()
    except TimeoutError:
        return None
