"""Identities for nodes: keys, enrolments and signed frames. An *enrolment* is a node's certificate, and the agent that
hands out enrolments is the *enroller*. Each role, such as ``agent`` or ``observer``, has its own key for signing
enrolments. Such a key is called an *issuer*. A *frame* is the unit that is sent over the network, and holds one or more
messages. A *durable* frame holds a durable event, which the broker stores. All other frames are *live*. An *NKEY* is a
key in the text format of NATS.

A *realm* is one trust domain, and each enrolment is valid in one realm.

* `Identity` connects a node with its credentials, and renews them as `RenewalConfig` specifies.
* `KeyPair` holds a secret key in the NKEY format of NATS, and prints only the public key. `Kind` is its purpose.
* `Credentials` holds the keys and signatures of an enrolled identity. `RealmFile` holds the realm's public data.
* `Enrolment` states which names a key may use, and until when. See `signed_enrolment` and `verified_enrolment`.
* `Guard` signs a node's frames, and rejects forged, expired and replayed frames. `GuardCounters` counts them.

This package needs the extra ``security``: ``pip install "agentbus-network[security]"``.

Where to look:

* Which replay records does a worker read, and why is that enough? See `_replay_claim_reads`.
* How is an enrolment renewed, and how is a server's certificate issued? See `_enrolment_renewal` and
  `realm/_certificates`.
"""

from __future__ import annotations

from ._enrolment_model import MissingPackage

try:
    import nacl  # noqa: F401 # pyright: ignore[reportUnusedImport]
    import nkeys  # noqa: F401 # pyright: ignore[reportUnusedImport]
except ModuleNotFoundError as error:
    raise MissingPackage(error) from None

from ._credentials import Credentials, RealmFile
from ._enrolment_model import Enrolment
from ._enrolment_renewal import RenewalConfig
from ._enrolment_signatures import Issuers, signed_enrolment, verified_enrolment
from ._frame_signing_guard import Guard, GuardCounters
from ._nkeys import KeyPair, Kind, key_of, public_nkey, verified
from ._node_credential_rotation import Identity

__all__ = [
    "Credentials",
    "Enrolment",
    "Guard",
    "GuardCounters",
    "Identity",
    "Issuers",
    "KeyPair",
    "Kind",
    "RealmFile",
    "RenewalConfig",
    "key_of",
    "public_nkey",
    "signed_enrolment",
    "verified",
    "verified_enrolment",
]
