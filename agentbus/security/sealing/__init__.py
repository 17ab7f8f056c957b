"""End-to-end encryption of payloads, for one recipient or for a group. To *seal* a message is to encrypt it. The
members of a group share a key, which an agent called the *keeper* (`GroupKeeper`) creates and distributes. Each version
of the group's key is called an *epoch*. An *NKEY* is a key in the text format of NATS, such as `KeyPair.public`.

* `seal` and `unseal` encrypt for one recipient, who is identified by an Ed25519 public key.
* `GroupKeeper` is the agent that rotates a group's key when its membership changes. `GroupMember` encrypts with it.
* `Sealed` is the encrypted message, which is an ordinary protobuf message.
* `GroupKeys` and `KeyRing` are the state machines behind the two agents, and do no I/O.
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
