"""Identities: keys, enrolments, and signed frames.

* `KeyPair`, `Kind`: secret keys in NATS's form, which show their public half only
* `Credentials`, `RealmFile`: an enrolled identity's keys and signatures, and the facts about its realm
* `Enrolment`: under which names a key may speak, in a realm, until when; `signed_enrolment`, `verified_enrolment`
* `Guard`: signs a node's frames, and accepts frames that are signed, in time and new; `GuardCounters`

Needs the extra ``security``: ``pip install 'agentbus-network[security]'``.
"""

from __future__ import annotations

from ._model import MissingPackage

try:
    import nacl  # noqa: F401 # pyright: ignore[reportUnusedImport]
    import nkeys  # noqa: F401 # pyright: ignore[reportUnusedImport]
except ModuleNotFoundError as error:
    raise MissingPackage(error) from None

from ._credentials import Credentials, RealmFile
from ._enrolment_renewal import RenewalConfig
from ._enrolment_signatures import Issuers, signed_enrolment, verified_enrolment
from ._frame_guard import Guard, GuardCounters
from ._identity import Identity
from ._keys import KeyPair, Kind, key_of, public_nkey, verified
from ._model import Enrolment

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
