"""Encrypt messages and content keys for a group, and distribute the group's keys.

The group's key hides a message, and the sender's signature authenticates it. An *epoch* is one version of a group's
key, together with the members that have it.
"""

from __future__ import annotations

import hashlib
import os
from collections.abc import Sequence

from google.protobuf.message import DecodeError, Message

from ...errors import Unauthorized
from ...messaging._encoding._serialization import full_name
from .._nkeys import KEY_BYTES, KeyPair, public_nkey, verified
from ._codec import EpochKey, GroupEpoch, Sealed, bound, epoch_bytes, header
from ._model import Epoch
from ._recipient_encryption import NONCE_BYTES, decrypted, encrypted, seal, unseal

SIGNED = b"agentbus sealed for a group v1\0"


def seal_for_group(message: Message, *, epoch: Epoch, sender: KeyPair, context: str = "") -> Sealed:
    """Encrypt a message with the group key in `epoch`, for the members that have this key.

    Raises:
        Unauthorized: The sender is not a member.
    """
    if sender.key not in epoch.members:
        raise Unauthorized(f"{sender.public} is not a member of group {epoch.group!r} in epoch {epoch.number}")
    sealed = Sealed(
        sender=sender.key,
        group=epoch.group,
        epoch=epoch.number,
        type=full_name(message),
        nonce=os.urandom(NONCE_BYTES),
    )
    sealed.body = encrypted(message, sealed, context, epoch.key)
    sealed.signature = sender.sign(_signed(sealed, context))
    return sealed


def unseal_in_group[M: Message](sealed: Sealed, kind: type[M], epoch: Epoch, *, context: str = "") -> M:
    """Decrypt a member's message with the group key in `epoch`. If this succeeds, you can trust ``sealed.sender``.

    Raises:
        Unauthorized: The message was altered, is not from a member, or has a different epoch, type or context.
        SchemaMismatch: As for `unseal`.
    """
    if (sealed.group, sealed.epoch) != (epoch.group, epoch.number) or sealed.to:
        raise Unauthorized(f"not sealed for group {epoch.group!r} in epoch {epoch.number}")
    if sealed.sender not in epoch.members:
        raise Unauthorized(f"a {sealed.type} for group {epoch.group!r} was sealed by a key that is not a member")
    if not verified(sealed.sender, _signed(sealed, context), sealed.signature):
        who = public_nkey(sealed.sender)
        raise Unauthorized(
            f"a sealed {sealed.type} is not signed by {who}. It was altered, or has a different context."
        )
    return decrypted(sealed, kind, context, epoch.key)


def _signed(sealed: Sealed, context: str) -> bytes:
    parts = (header(sealed, context), sealed.nonce, sealed.body)
    return SIGNED + hashlib.sha256(bound(parts)).digest()


# -- key distribution --------------------------------------------------------------------------------------------------


def context_of(epoch: Epoch, keeper: KeyPair, nonce: bytes = b"") -> str:
    """Return the encryption context that binds the keys in an announcement to this exact epoch."""
    return _context(epoch_bytes(epoch.group, epoch.number, keeper.key, epoch.members, nonce))


def handed(epoch: Epoch, keeper: KeyPair, to: bytes, context: str) -> Sealed:
    """Encrypt an epoch's key for one member. The result is valid only in the announcement with this context."""
    return seal(EpochKey(key=epoch.key), to=to, sender=keeper, context=context)


def announced(epoch: Epoch, keeper: KeyPair, keys: Sequence[Sealed], nonce: bytes = b"") -> GroupEpoch:
    """Build the announcement of an epoch, with its members in plain text and the encrypted keys from `handed`.

    Args:
        nonce: The nonce of the request that this announcement answers.
    """
    signed = epoch_bytes(epoch.group, epoch.number, keeper.key, epoch.members, nonce)
    return GroupEpoch(
        group=epoch.group,
        epoch=epoch.number,
        keeper=keeper.key,
        members=sorted(epoch.members),
        keys=keys,
        signature=keeper.sign(signed),
        nonce=nonce,
    )


def taken(told: GroupEpoch, keeper: bytes, pair: KeyPair, members: int) -> Epoch | None:
    """Return the epoch and its key from an announcement, or None if it has no key for this key pair.

    Args:
        keeper: The keeper's public key.
        members: The maximum number of members.

    Raises:
        Unauthorized: The announcement is not from the keeper, or was altered.
    """
    roster = frozenset(told.members)
    if len(told.members) > members or any(len(key) != KEY_BYTES for key in roster):
        raise Unauthorized(f"an epoch of group {told.group!r} with an invalid list of members")
    signed = epoch_bytes(told.group, told.epoch, keeper, roster, told.nonce)
    if told.keeper != keeper or not verified(keeper, signed, told.signature):
        raise Unauthorized(f"an epoch of group {told.group!r} that is not by its keeper {public_nkey(keeper)}")
    mine = next((key for key in told.keys if key.to == pair.key), None)
    if mine is None or pair.key not in roster:
        return None
    key = unseal(mine, EpochKey, pair, sender=keeper, context=_context(signed)).key
    if len(key) != KEY_BYTES:
        raise Unauthorized(f"a key of {len(key)} bytes for group {told.group!r}")
    return Epoch(group=told.group, number=told.epoch, members=roster, key=key)


def _context(signed: bytes) -> str:
    return hashlib.sha256(signed).hexdigest()


def sealed_key(key: bytes, *, epoch: Epoch, sender: KeyPair) -> bytes:
    """Encrypt a content key for each member of an epoch.

    A group's key is forgotten soon after it is replaced, but content is read for years. The content key is therefore
    encrypted for each member's own key pair. The current members can read the content forever, whatever happens to the
    group. Later members cannot read it, just as they cannot read earlier messages.
    """
    context = _content_context(epoch.group)
    keys = (seal(EpochKey(key=key), to=member, sender=sender, context=context) for member in sorted(epoch.members))
    return bound(each.SerializeToString() for each in keys)


def unsealed_key(sealed: bytes, *, group: str, pair: KeyPair) -> bytes | None:
    """Decrypt a content key, or return None if it was not encrypted for this key pair.

    Raises:
        Unauthorized: The data is altered or invalid.
    """
    at = 0
    while at < len(sealed):
        start = at + 4
        at = start + int.from_bytes(sealed[at:start], "big")
        if pair.key not in sealed[start:at]:
            continue
        try:
            mine = Sealed.FromString(sealed[start:at])
        except DecodeError:
            raise Unauthorized(f"content with damaged keys of group {group!r}: get its address again") from None
        if mine.to == pair.key:
            return unseal(mine, EpochKey, pair, context=_content_context(group)).key
    return None


def _content_context(group: str) -> str:
    return f"content of {group}"
