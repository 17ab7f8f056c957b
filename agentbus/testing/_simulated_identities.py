"""Gives the nodes of a simulation the keys and enrolments that a realm with identities would give them.

The nodes use the production `Guard`, so signatures, replay protection and the scope of ids are real. The broker's
permissions and the renewal of enrolments are not simulated. This module needs the extra ``security``.
"""

from __future__ import annotations

from collections.abc import Callable
from random import Random

from .._support._subjects import check_name, node_of
from ..security import Enrolment, Guard, KeyPair, Kind, signed_enrolment
from ..security._nkeys import SEED_BYTES

EXPIRES_S = 2**36
"""The end of every enrolment, which no simulated clock reaches."""


class SimulatedEnroller:
    """Enrolls nodes with keys that depend only on the simulation's seed.

    Args:
        derive: Returns a seeded random generator for a named purpose.
    """

    def __init__(self, derive: Callable[[str], Random]) -> None:
        self._derive = derive
        self._issuers = {role: self._key_pair(f"issuer {role}", Kind.ACCOUNT) for role in ("agent", "operator")}

    def guard(self, name: str, realm: str, *, hosts_agents: bool) -> Guard:
        """Return the guard for one run of a node. A node keeps its key when it restarts.

        A node without agents acts for the scenario, which must be able to retry dead letters and to name users.
        Such a node is therefore enrolled as an operator and as a gateway.
        """
        node = node_of(check_name(name, "node"))
        role = "agent" if hosts_agents else "operator"
        pair = self._key_pair(f"node {node}", Kind.USER)
        issuer = self._issuers[role]
        enrolment = Enrolment(
            key=pair.key,
            realm=check_name(realm, "realm"),
            node=node,
            names=("*",),
            role=role,
            issued_s=0,
            expires_s=EXPIRES_S,
            issuer=issuer.key,
            gateway=not hosts_agents,
        )
        roles = {each.key: each_role for each_role, each in self._issuers.items()}
        return Guard(pair, signed_enrolment(enrolment, issuer), roles, realm)

    def _key_pair(self, owner: str, kind: Kind) -> KeyPair:
        return KeyPair(self._derive(f"key of {owner}").randbytes(SEED_BYTES), kind)
