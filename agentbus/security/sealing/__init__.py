"""Encrypted payloads, for one recipient or for a group.

* `seal`, `unseal`: to one recipient, by its Ed25519 public key
* `GroupKeeper`, `GroupMember`: agents that change a group's key when its membership changes, and encrypt with it
* `Sealed`: the encrypted message; it is a protobuf message like any other
* `GroupKeys`, `KeyRing`: the same without a bus, pure
"""

from __future__ import annotations

from ._codec import GroupEpoch, GroupKeyRequest, Sealed
from ._group_encryption import seal_for_group, unseal_in_group
from ._machine import GroupConfig, GroupKeys, KeyRing
from ._model import Epoch
from ._recipient_encryption import seal, unseal
from ._service import GroupKeeper, GroupMember

__all__ = [
    "Epoch",
    "GroupConfig",
    "GroupEpoch",
    "GroupKeeper",
    "GroupKeyRequest",
    "GroupKeys",
    "GroupMember",
    "KeyRing",
    "Sealed",
    "seal",
    "seal_for_group",
    "unseal",
    "unseal_in_group",
]
