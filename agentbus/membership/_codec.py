"""Convert membership packets and updates to and from protobuf.

Received messages are not trusted. An invalid packet decodes to None, and invalid updates are omitted.
"""

from __future__ import annotations

import re
from collections.abc import Iterable

from ..wire.v1.membership_pb2 import (
    Gossip,
    Join,
    MemberAgent,
    MembersReply,
    MembersRequest,
    MemberWord,
)
from ._model import AgentEntry, Packet, PacketKind, State, Word

__all__ = [
    "Gossip",
    "Join",
    "MembersReply",
    "MembersRequest",
    "decode",
    "decode_join",
    "encode",
    "encode_join",
    "encode_members",
    "read_members",
]

MAX_NUMBER = 1 << 63
"""The upper bound of lifetime and incarnation numbers, which ensures that a next number exists."""
MAX_ACCUSERS = 32
"""The maximum number of accusers that are decoded for one node."""

_NAME = re.compile(r"[A-Za-z0-9_-]{1,200}")
_KINDS = {int(kind): kind for kind in PacketKind if kind is not PacketKind.JOIN}
_STATES = {int(state) + 1: state for state in State}


def encode(packet: Packet) -> Gossip:
    """Encode a packet for one node."""
    return Gossip(
        kind=int(packet.kind),  # pyright: ignore[reportArgumentType]
        source=packet.source,
        epoch=packet.epoch,
        sequence=packet.sequence,
        target=packet.target,
        words=[_encode_word(word) for word in packet.words],
    )


def decode(message: Gossip) -> Packet | None:
    """Decode a packet, or return None if it has an invalid kind or name."""
    kind = _KINDS.get(message.kind)
    if kind is None or not _NAME.fullmatch(message.source):
        return None
    if message.target and not _NAME.fullmatch(message.target):
        return None
    words = _decode_words(message.words)
    return Packet(kind, message.source, message.epoch, message.sequence, message.target, words)


def encode_join(packet: Packet) -> Join:
    """Encode a join, which is broadcast to all nodes."""
    return Join(word=_encode_word(packet.words[0]), untold=bool(packet.sequence))


def decode_join(message: Join) -> Packet | None:
    """Decode a join, or return None if it is invalid."""
    words = _decode_words([message.word])
    if not words or words[0].state is not State.ALIVE:
        return None
    return Packet(PacketKind.JOIN, words[0].node, words[0].epoch, int(message.untold), "", words)


def encode_members(node: str, health: int, frozen: bool, words: Iterable[Word]) -> MembersReply:
    """Encode a node's member table as a reply."""
    members = [_encode_word(word) for word in sorted(words, key=lambda word: word.node)]
    return MembersReply(node=node, health=health, frozen=frozen, members=members)


def read_members(body: bytes) -> tuple[str, tuple[Word, ...]]:
    """Decode a `MembersReply` into the node's name and its table. Raises `ValueError` for other bytes."""
    reply = MembersReply()
    try:
        reply.ParseFromString(body)
    except Exception as error:  # The class of DecodeError differs between protobuf runtimes.
        raise ValueError(f"not a MembersReply: {error}") from None
    return reply.node, _decode_words(reply.members)


def _encode_word(word: Word) -> MemberWord:
    return MemberWord(
        state=int(word.state) + 1,  # pyright: ignore[reportArgumentType]
        node=word.node,
        epoch=word.epoch,
        life=0 if word.life == word.epoch else word.life,
        incarnation=word.incarnation,
        by=word.by,
        site=word.site,
        agents=[MemberAgent(name=agent.name, answers=agent.answers, tags=dict(agent.tags)) for agent in word.agents],
    )


def _decode_words(words: Iterable[MemberWord]) -> tuple[Word, ...]:
    return tuple(decoded for word in words if (decoded := _decode_word(word)) is not None)


def _decode_word(word: MemberWord) -> Word | None:
    state = _STATES.get(word.state)
    life = word.life or word.epoch
    if state is None or max(life, word.incarnation) >= MAX_NUMBER or not _NAME.fullmatch(word.node):
        return None
    return Word(
        state=state,
        node=word.node,
        epoch=word.epoch,
        life=life,
        incarnation=word.incarnation,
        by=tuple(name for name in word.by[:MAX_ACCUSERS] if _NAME.fullmatch(name)),
        site=word.site if _NAME.fullmatch(word.site) else "",
        agents=tuple(
            AgentEntry(name=agent.name, answers=tuple(agent.answers), tags=dict(agent.tags)) for agent in word.agents
        ),
    )
