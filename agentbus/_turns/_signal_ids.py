"""Reports a signal that its turn will never receive, because its sender has used the same id for other content.

The signal of another sender proves nothing, because ``receive(sender=)`` may skip that signal and accept ours.
"""

# pyright: reportPrivateUsage=false
from __future__ import annotations

from contextlib import aclosing, suppress

from google.protobuf.message import Message

from ..agents._handler_context import bus_of
from ..agents._request_and_gather import Speaker
from ..errors import NotConnected, NotYetTrusted, Refused, StorageFailed
from ..messaging._encoding._serialization import full_name, serialize
from ..storage.turns._model import TurnNotFound
from ._addresses import TurnAddress
from ._handle import locate
from ._journal_store import JournalStore
from ._signal_mailbox import StoredSignal, mailbox_start, open_signal, signal_key, stored_messages
from ._signal_targets import mailbox_at

COMPARED_SIGNALS = 64
"""Each signal takes one read, so only the first signals of a type are compared."""


async def check_signal_id(
    speaker: Speaker, address: TurnAddress, request_type: str, message: Message, chosen: str
) -> None:
    """Raise `Refused` if the sender's first signal with an id is known to have other content."""
    bus, kind = bus_of(speaker), full_name(message)
    own = signal_key(kind, chosen), speaker._port().source
    count = 0
    # The signal may already be stored, so a failed check must not fail the call.
    with suppress(StorageFailed, NotConnected, NotYetTrusted, TurnNotFound):
        async with aclosing(stored_messages(bus, mailbox_at(address).topic(kind))) as messages:
            async for stored in messages:
                if (signal := open_signal(bus, stored)) is not None and (signal.key, signal.sender) == own:
                    if signal.envelope.payload == serialize(message, True):
                        return
                    if await _is_for_current_turn(speaker, address, request_type, signal):
                        raise Refused(
                            f"{address} already has a {kind} signal with the id {chosen!r} and other content, so it "
                            "does not receive this signal. Use a new id for each signal."
                        )
                count += 1
                if count == COMPARED_SIGNALS:
                    return


async def _is_for_current_turn(speaker: Speaker, address: TurnAddress, request_type: str, signal: StoredSignal) -> bool:
    """The log may still hold the signals of an earlier turn with the same id."""
    located = await locate(speaker, address, request_type)
    if located.event is not None:
        return signal.stored_s >= located.event.stored_s
    journal = await bus_of(speaker).shared(JournalStore).journal(address.agent, located.turn.id)
    start = mailbox_start(await journal.read())
    return start is not None and start.precedes(signal.sequence, signal.stored_s)
