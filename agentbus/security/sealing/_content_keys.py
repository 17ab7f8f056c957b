"""Keys of content, encrypted for the members of a group.

A group's own key is forgotten soon after it was replaced, but content is read for years. So a key of content is
encrypted for the key pair of each member, like a message to it alone. Those who are members at that moment can read the
content for ever, whatever becomes of the group; those who join later can't, as with messages.
"""

from __future__ import annotations

from google.protobuf.message import DecodeError

from ...errors import Unauthorized
from .._keys import KeyPair
from ._codec import EpochKey, Sealed, bound
from ._model import Epoch
from ._recipient_encryption import seal, unseal


def sealed_key(key: bytes, *, epoch: Epoch, sender: KeyPair) -> bytes:
    """Encrypts a key for each member of an epoch."""
    context = _content_context(epoch.group)
    keys = (seal(EpochKey(key=key), to=member, sender=sender, context=context) for member in sorted(epoch.members))
    return bound(each.SerializeToString() for each in keys)


def unsealed_key(sealed: bytes, *, group: str, pair: KeyPair) -> bytes | None:
    """The key, if it was encrypted for this key pair, too; else None.

    Raises:
        Unauthorized: it was altered, or is none.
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
