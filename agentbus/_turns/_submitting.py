"""Stores the request of a turn without its agent, which implements `Node.submit`.

A submission reads the turn's receipt, and then writes one event on the turn's own subject. The write succeeds only if
that subject is empty, so concurrent callers agree on the first request. `_accepting` turns the event into a turn.

An entity's event is stored with its state, and cannot be conditional. The agent therefore compares the requests again.
"""

# pyright: reportPrivateUsage=false
from __future__ import annotations

import secrets
from contextlib import suppress
from functools import partial
from hashlib import sha256

from google.protobuf.message import Message

from ..agents._attempts import keep_id
from ..agents._behavior_specs import is_cron_request
from ..agents._cross_thread_calls import in_loop
from ..agents._repetition._model import Route
from ..agents._repetition._running import OutgoingCall
from ..agents._request_and_gather import Speaker
from ..agents._send_methods_base import check_time_left
from ..declared._codec import declaration_of
from ..errors import Conflict, Refused, StorageFailed
from ..messaging._encoding._serialization import full_name, serialize
from ..messaging._ports._chosen_event_ids import content_of
from ..storage.turns._model import not_from_schedule
from ..transports._format_version import migration_time_s
from ..transports._interface import Stored
from ._addresses import TurnAddress
from ._codec import SUBMITTED_FORMAT, TurnAsked, TurnSubmitted
from ._earlier_owners import earlier_chosen_turns
from ._journal_store import JournalStore
from ._submitted_events import SubmittedEvents
from ._turn_lookup import find_receipt


async def submit_request(
    speaker: Speaker,
    agent: str,
    method: str,
    request: Message,
    chosen: str | None,
    budget: str = "",
    *,
    is_due: bool = False,
) -> TurnAddress:
    """Store a request for a durable method, and return the address of its turn. `chosen` is the caller's id, if any.

    Args:
        is_due: Whether the caller is the schedule of a `cron` method.

    Raises:
        Refused: The id belongs to another request, or only a schedule starts the method.
        AgentBusError: The errors of a durable `publish`.
    """
    if is_cron_request(full_name(request)) and not is_due:
        raise not_from_schedule(agent, method)
    address = partial(TurnAddress, agent, method, owner=speaker._caller_scope().owner)
    address("automatic" if chosen is None else chosen)  # A wrong argument must not be recorded as a call.
    receiver, port = f"{agent}.{method}", speaker._port()

    if (outbox_ids := speaker._outbox_ids()) is not None:
        turn = address(
            chosen or outbox_ids.request_id("", full_name(request), receiver, serialize(request, True)).hex()
        )
        await _Submission(speaker, turn, request, budget).add_to_outbox()
        return turn

    digest = b""  # It stays empty if the call is replayed.

    async def send(content: Message) -> TurnSubmitted:
        nonlocal digest
        turn, release = chosen, keep_id
        if turn is None and (ids := speaker._automatic_ids()) is not None:
            cause, release = ids.take("", content, receiver)
            turn = cause.request_id.hex()
        is_random = not turn
        turn = turn or secrets.token_hex(16)
        try:
            submission = _Submission(speaker, address(turn), content, budget)
            await in_loop(port, partial(submission.store, is_random=is_random))
        except BaseException:
            release()
            raise
        digest = submission.digest
        return TurnSubmitted(id=turn)

    call = OutgoingCall(Route("submit", receiver, "", chosen or ""), request, send, TurnSubmitted)
    return address((await speaker._recorded(call)).id, content=digest)


async def has_earlier_turn(speaker: Speaker, agent: str, chosen: str) -> bool:
    """Return whether a release up to 0.5.0 has stored a turn under this result of a method's `durable` function."""
    port, scope = speaker._port(), speaker._caller_scope()

    async def search() -> bool:
        turns = await earlier_chosen_turns(port.bus, await port.bus.shared(JournalStore).bucket(), agent, chosen, scope)
        return any(scope.owns(owner) for _, _, owner in turns)

    return bool(migration_time_s(port.bus.transport)) and await in_loop(port, search)


def other_request(address: TurnAddress) -> Refused:
    """Return the error of a submission whose id belongs to a request with other content."""
    return Refused(f"{address} was started with another request. Use a new id for each request.")


class _Submission:
    """One call of `submit`."""

    def __init__(self, speaker: Speaker, address: TurnAddress, request: Message, budget: str) -> None:
        self._speaker = speaker
        self._address = address
        self._budget = budget
        self._port = speaker._port()
        self._asked = TurnAsked(
            format=SUBMITTED_FORMAT,
            request=serialize(request, True),
            declaration=declaration_of(type(request)),
            submission=TurnAsked.Submission(id=address.id, type=full_name(request)),
        )

    @property
    def _events(self) -> SubmittedEvents:
        return self._port.bus.shared(SubmittedEvents)

    @property
    def digest(self) -> bytes:
        """The form of the request in `TurnReceipt.content`."""
        return sha256(self._asked.request).digest()

    async def store(self, *, is_random: bool) -> None:
        """Store the event, unless the turn exists. No turn has an id that was just chosen at random."""
        speaker = self._speaker
        check_time_left(f"{self._address}, which is not stored", speaker._remaining_s(), StorageFailed)
        if is_random or not await self._joins_accepted_turn():
            cause, timeout_s = speaker._paid(self._budget), speaker._store_timeout_s(None)
            await self._events.publish(self._port, self._asked, self._address.topic, cause, timeout_s, self._write)

    async def add_to_outbox(self) -> None:
        """Add the event to an entity's transaction, unless the turn exists."""
        address = self._address
        if await self._joins_accepted_turn():
            return
        earlier, _ = await self._events.read(self._port, address.topic, address.owner)
        if earlier is None or earlier.asked is None:
            await self._speaker.publish(self._asked, topic=address.topic, durable=True, budget=self._budget)
        elif earlier.asked.request != self._asked.request:
            raise other_request(address)

    async def _joins_accepted_turn(self) -> bool:
        """A stale read does no harm, because the agent checks the receipt too."""
        bus = self._port.bus
        bucket = await bus.shared(JournalStore).bucket()
        receipt = await find_receipt(bus, bucket, self._address, self._asked.submission.type, confirmed=False)
        if receipt is None:
            return False
        if receipt.content != self.digest:
            raise other_request(self._address)
        # A request's host may have died between its receipt and its event.
        return receipt.is_submitted

    async def _write(self, subject: str, body: bytes, timeout_s: float) -> Stored:
        bus, address = self._port.bus, self._address
        request_type = self._asked.submission.type
        last = 0
        while True:
            with suppress(Conflict):
                return await self._events.append(subject, body, last, timeout_s)
            earlier, last = await self._events.read(self._port, address.topic, address.owner, request_type)
            if earlier is not None:
                break
        if earlier.asked is None:
            is_equal = content_of(earlier.frame) == content_of(bus.reading.open(subject, body, "", "", True)[0])
        else:
            is_equal = earlier.asked.request == self._asked.request
        if not is_equal:
            raise other_request(address)
        return Stored(stream="", sequence=last, duplicate=True)
