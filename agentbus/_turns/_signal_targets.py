"""Leads from a turn to its mailbox, and from a mailbox to the latest turn that reads it.

The token of a mailbox consists of the digests of the caller's id and of the caller's scope, from which a host can
derive the key of the turn's receipt.
"""

from __future__ import annotations

from typing import NamedTuple

from ..messaging._bus import Bus
from ..messaging._ports._sending_port import Port
from ..storage._store_access import get_confirmed, stream_of
from ..transports._format_version import migration_time_s
from ..transports._interface import last_confirmed
from ._addresses import TurnAddress, plain_receipt_key, receipt_key, turn_digest, turn_topic
from ._codec import TurnReceipt, decode
from ._journal_cache import JournalCache
from ._journal_store import JournalStore
from ._journal_values import number_of
from ._journal_writer import key_of
from ._machine import TurnEnded
from ._replay_state import ReplayState
from ._signal_mailbox import SignalMailbox
from ._submitted_events import SubmittedEvents


class SignalTarget(NamedTuple):
    """The id of a turn's latest journal, and its contents, which are empty until a host has started the turn."""

    turn: str
    journal: ReplayState


def mailbox_at(address: TurnAddress) -> SignalMailbox:
    """Return the mailbox of the turn with an address."""
    return _mailbox(address.agent, address.method, address.request_id, address.owner)


def mailbox_of(agent: str, method: str, receipt: TurnReceipt, request_type: str) -> SignalMailbox | None:
    """Return the mailbox of the turn with a receipt, or None if its caller has chosen no id."""
    mailbox = _mailbox(agent, method, receipt.request_id, receipt.owner)
    return mailbox if receipt.request_id and receipt.place in _receipt_keys(mailbox, request_type) else None


def _mailbox(agent: str, method: str, request_id: bytes, owner: str) -> SignalMailbox:
    return SignalMailbox(agent, method, f"{request_id.hex()}-{owner}")


def _caller_of(mailbox: SignalMailbox) -> tuple[bytes, str]:
    """Raises `ValueError` for a token that agentbus has not made."""
    request_id, owner = mailbox.token.split("-")
    return bytes.fromhex(request_id), bytes.fromhex(owner).hex()


def _receipt_keys(mailbox: SignalMailbox, request_type: str) -> tuple[str, str]:
    """Return the key of the receipt, and the key that version 0.5.0 has used."""
    names = mailbox.agent, *_caller_of(mailbox), request_type
    return receipt_key(*names), plain_receipt_key(*names)


def is_well_formed(mailbox: SignalMailbox) -> bool:
    """Return whether the functions below accept a mailbox. Any member can publish on any subject."""
    try:
        return _caller_of(mailbox)[0] != b""
    except ValueError:
        return False


async def accepted_turn(bus: Bus, mailbox: SignalMailbox, request_type: str) -> str:
    """Return the id of the latest journal, or an empty string if no host has accepted the turn."""
    bucket = await bus.shared(JournalStore).bucket()
    key, former_key = _receipt_keys(mailbox, request_type)
    entry = await get_confirmed(bucket, key)
    if entry is None and migration_time_s(bus.transport):
        entry = await get_confirmed(bucket, former_key)
    return "" if entry is None else TurnReceipt.FromString(entry.value).turn


async def find_target(port: Port, mailbox: SignalMailbox, request_type: str) -> SignalTarget | None:
    """Return None if no turn reads a mailbox."""
    bus = port.bus
    if not (turn := await accepted_turn(bus, mailbox, request_type)):
        request_id, owner = _caller_of(mailbox)
        topic = turn_topic(mailbox.agent, mailbox.method, turn_digest(request_id, owner))
        submitted, _ = await bus.shared(SubmittedEvents).read(port, topic, owner)
        # The turn may have been accepted, and even have left the log, since the first read.
        if not (turn := submitted.turn if submitted else await accepted_turn(bus, mailbox, request_type)):
            return None
    return SignalTarget(turn, await bus.shared(JournalCache).read(mailbox.agent, turn))


async def is_open(bus: Bus, agent: str, turn: str) -> bool:
    """Return True if a turn has started and has not ended. One read shows that, however long the journal is."""
    stream, key = stream_of(await bus.shared(JournalStore).bucket()), key_of(agent, turn)
    newest = await last_confirmed(stream.transport, stream.name, stream.pattern(f"{key}.*"))
    if newest is None or (value := stream.entry(newest)).deleted or not number_of(value):
        return False
    return not any(isinstance(entry, TurnEnded) for entry in decode(value.value, f"turn {turn}"))
