"""The enroller: an agent that enrolls newcomers in a realm, and renews enrolments.

`security/_machine_runner` runs nats-server and an enroller from a machine file, and `_shared_register` lets several
enrollers work at once. Each enroller holds a replica of the register (`security/realm/_register_replica`), and stores
the records that the stream lacks. This single mechanism delivers the operator's signed records, records the renewals
that were granted without a quorum, and repairs the register after a restore.

`cli/_joining` enrolls the node of ``agentbus run`` with a join token, and `security/_environment_identity` enrolls the
nodes of other programs. A join token is revoked like a node, by its key. The permission that ``--gateway`` grants is
encoded as a reserved job name (`security/_enrolment_model`), so that an enroller preserves it even without knowing its
meaning.

How do nodes receive rotations and revocations? `_key_updates` relays the operator's statement, and
`security/_realm_keys` merges its versions.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from ._service import Enroller
else:
    # Every identity imports modules of this package, but must not need the optional package `cryptography`.
    from ..._support._lazy import lazy_exports

    __getattr__ = lazy_exports(__name__, {"agentbus.security.enroller._service": ("Enroller",)})

__all__ = ["Enroller"]
