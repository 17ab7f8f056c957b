"""Implements `TurnHandle.signal`, and lists the signals of a turn.

A signal is a recorded call, like a durable event. The check of its turn is part of that call, so the replay of a turn
does not repeat the check. A retried handler does repeat it, perhaps after its first attempt has made the turn end. The
automatic id is therefore taken before the check, which accepts a signal that the turn has already received.
"""

# pyright: reportPrivateUsage=false
from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from typing import NamedTuple

from google.protobuf.message import Message

from ..agents._attempts import keep_id
from ..agents._cross_thread_calls import in_loop
from ..agents._handler_context import bus_of
from ..agents._repetition._model import Route
from ..agents._repetition._running import OutgoingCall
from ..agents._request_and_gather import Speaker
from ..declared._codec import declaration_of
from ..declared._stored_names import require_package
from ..errors import ConfigurationError, NotYetTrusted, PayloadTooLarge, Refused, TurnCancelled, TurnEnded
from ..messaging._bus import Bus
from ..messaging._encoding._serialization import full_name, serialize
from ..messaging._requests._sent_call import SENT_CALL, ReplyEffect
from ..transports._interface import Stored
from ._addresses import TurnAddress
from ._codec import TurnAsked
from ._handle import locate
from ._journal_store import JournalStore
from ._replay_state import ReplayState
from ._signal_codec import TurnSignal
from ._signal_ids import check_signal_id
from ._signal_mailbox import (
    RECEIVE,
    SignalMailbox,
    has_received,
    has_returned,
    mailbox_start,
    open_signal,
    signal_key,
    stored_messages,
    taken_signals,
    undeclared_signal,
)
from ._signal_targets import is_open, mailbox_at

MAX_SIGNAL_BYTES = 256 << 10
"""A signal becomes the result of a step, which must fit into one value of the journal."""


async def send_signal(
    speaker: Speaker,
    address: TurnAddress,
    message: Message,
    chosen: str | None = None,
    *,
    declared: Sequence[type[Message]] | None = None,
    request_type: str = "",
) -> None:
    """Store a signal for a turn. See `TurnHandle.signal`.

    Args:
        chosen: The id of the signal, if any.
        declared: The method's ``signals=``. Without them, a signal of any type is stored, and may stay unread.
        request_type: See `named_handle`.
    """
    _check_arguments(address, message, chosen, declared)
    sending = _Sending(speaker, address, request_type)
    if speaker._outbox_ids() is not None:
        await sending.add_to_outbox(message, chosen)
    else:
        route = Route("signal", full_name(message), str(address), chosen or "")
        await speaker._recorded(OutgoingCall(route, message, partial(sending.send, chosen=chosen)))


def _check_arguments(
    address: TurnAddress, message: object, chosen: object, declared: Sequence[type[Message]] | None
) -> None:
    if not isinstance(message, Message):
        raise ConfigurationError(f"signal: {message!r:.80} is not a message. Pass an instance of a message class.")
    if declared is not None and full_name(message) not in map(full_name, declared):
        raise undeclared_signal(address.method, type(message), declared)
    if chosen is not None and not (isinstance(chosen, str) and chosen):
        raise ConfigurationError(f"signal: id={chosen!r:.80} is invalid. Pass a non-empty string, such as 'click-7'.")
    require_package(type(message))


class _Sending:
    """One call of `send_signal`."""

    def __init__(self, speaker: Speaker, address: TurnAddress, request_type: str) -> None:
        self._speaker = speaker
        self._bus = bus_of(speaker)
        self._address = address
        self._request_type = request_type

    async def add_to_outbox(self, message: Message, chosen: str | None) -> None:
        """Add the signal to an entity's transaction, which may also contain the request of the turn."""
        envelope = self._envelope(message, chosen or "")
        request = self._bus.subjects.durable(full_name(TurnAsked), self._address.topic)
        await self._check_id(message, chosen)
        if self._speaker._is_in_outbox(request) or await self._is_needed(message, envelope.id):
            await self._speaker.publish(envelope, topic=self._topic(message), durable=True)

    async def send(self, message: Message, chosen: str | None) -> Stored:
        """Store the signal, unless an earlier attempt has done that."""
        call = SENT_CALL.get()
        if call is not None and call.message is not message:
            call = None
        signal_id, release = chosen or "", keep_id
        if chosen is None and (attempt := self._speaker._durable_attempt()) is not None:
            subject = self._bus.subjects.durable(full_name(TurnSignal), self._topic(message))
            digest, _, release = self._speaker._identify_event(attempt, "", subject, serialize(message, True))
            signal_id = digest.hex()
        if call is not None and call.published is not None:
            return call.published
        may_be_stored = False
        try:
            envelope = self._envelope(message, signal_id)
            stored = Stored(stream="", sequence=0, duplicate=True)
            if await in_loop(self._speaker._port(), partial(self._is_needed, message, signal_id)):
                may_be_stored = True
                stored = await self._publish(message, envelope)
            await self._check_id(message, chosen)  # After the write, the check cannot delay the turn or miss a rival.
            return stored
        except BaseException:
            release()
            if call is not None and not may_be_stored:
                call.effect = ReplyEffect.NONE
            raise

    async def _publish(self, message: Message, envelope: TurnSignal) -> Stored:
        # The broker must not drop a repetition from another sender, because `receive` may accept only that sender.
        event_id = f"{self._speaker._port().source} {envelope.id}" if envelope.id else None
        stored = await self._speaker.publish(envelope, topic=self._topic(message), durable=True, id=event_id)
        assert stored is not None
        return stored

    async def _check_id(self, message: Message, chosen: str | None) -> None:
        if chosen is not None:
            check = partial(check_signal_id, self._speaker, self._address, self._request_type, message, chosen)
            await in_loop(self._speaker._port(), check)

    def _topic(self, message: Message) -> str:
        return mailbox_at(self._address).topic(full_name(message))

    def _envelope(self, message: Message, signal_id: str) -> TurnSignal:
        envelope = TurnSignal(id=signal_id, payload=serialize(message, True), declaration=declaration_of(type(message)))
        limit = min(MAX_SIGNAL_BYTES, self._bus.transport.max_payload // 2)
        if (size := len(envelope.payload) + len(signal_id)) > limit:
            raise PayloadTooLarge(
                f"the signal has {size} bytes, but the limit is {limit}. Put the data in the content store, and send "
                "its reference."
            )
        return envelope

    async def _is_needed(self, message: Message, signal_id: str) -> bool:
        """Return False if the turn has ended with this signal. Raises `TurnNotFound` and `TurnEnded`."""
        address = self._address
        located = await locate(self._speaker, address, self._request_type)
        if not located.has_journal:
            return True
        if located.receipt is None and located.event is None:
            raise Refused(f"{address} has no mailbox, because it began under agentbus 0.5.0 or earlier. Let it finish.")
        if await is_open(self._bus, address.agent, located.turn.id):
            return True
        journal = await (await self._bus.shared(JournalStore).journal(address.agent, located.turn.id)).read()
        if signal_id and has_received(journal, signal_key(full_name(message), signal_id)):
            return False
        if (end := journal.ended) is None:
            return True
        if end.failure is None or isinstance(end.failure, TurnCancelled):
            state = "has completed" if end.failure is None else "was cancelled"
            raise TurnEnded(f"{address} {state}, so it receives no further signal. Read its outcome with state().")
        raise TurnEnded(f"{address} has failed, so it receives no further signal. Retry the turn first.")


class ListedSignal(NamedTuple):
    """A signal of a turn.

    Attributes:
        type: The full name of its type.
        stored_s: The Unix time at which the broker has stored it.
        is_received: Whether `Context.receive` has returned it. Otherwise, it is unread.
    """

    type: str
    sender: str
    stored_s: float
    is_received: bool


async def list_signals(bus: Bus, journal: ReplayState, address: TurnAddress | None = None) -> list[ListedSignal]:
    """Return a turn's signals without their repetitions, oldest first. The log may remove unread ones after its end.

    Args:
        journal: The turn's latest journal. It is empty if no host has started the turn, and `address` is then needed.
    """
    found: dict[str, ListedSignal] = {}
    for step, taken in taken_signals(journal):
        if has_returned(journal, step):
            found[taken.key] = ListedSignal(step.name.removeprefix(RECEIVE), taken.sender, taken.stored_s, True)
    start = mailbox_start(journal)
    mailbox = mailbox_at(address) if address else start and SignalMailbox(*start.mailbox.split("."))
    if mailbox is not None:
        async for stored in stored_messages(bus, mailbox.topic("*")):
            with suppress(NotYetTrusted):
                is_own = start is None or start.precedes(stored.sequence, stored.time_s)
                if is_own and (signal := open_signal(bus, stored)) is not None:
                    found.setdefault(signal.key, ListedSignal(signal.type, signal.sender, signal.stored_s, False))
    return sorted(found.values(), key=lambda each: each.stored_s)
