"""Signs statements about content as a node, and verifies those of others: see `agentbus.content.provenance`."""

from __future__ import annotations

from typing import TYPE_CHECKING

from ..errors import NotYetTrusted, Unauthorized
from ._enrolment_signatures import FormerIssuers, Issuers, verified_enrolment
from ._keys import KeyPair, verified

if TYPE_CHECKING:
    from ..content.provenance._in_toto_statement import Origin


class Attester:
    """A node's key and enrolment, as they are now.

    Args:
        pair: the node's key.
        enrolment: its signed enrolment, which goes into each statement: it shows whose the key is.
        issuers, former: the realm's issuers, and those that were replaced.
        realm: the realm's name.
    """

    def __init__(self, pair: KeyPair, enrolment: bytes, issuers: Issuers, former: FormerIssuers, realm: str) -> None:
        self.key_id = pair.public
        self.public_key = pair.key
        self.sign = pair.sign
        self.enrolment = enrolment
        self._issuers = issuers
        self._former = former
        self._realm = realm

    def check(self, origin: Origin, signed: bytes, signature: bytes) -> bool | None:
        """Whether the node that a statement names has signed it: a `Check` of
        `agentbus.content.provenance._signed_statements`.
        Its enrolment had to be valid at the time that the statement gives."""
        when_s = origin.made_us / 1e6
        former = {key: role for key, (role, until_s) in self._former.items() if when_s < until_s}
        try:
            found = verified_enrolment(origin.enrolment, {**former, **self._issuers}, self._realm, when_s)
        except NotYetTrusted:
            return None
        except Unauthorized:
            return None if origin.realm != self._realm else False
        speaks = origin.realm == found.realm and origin.node == found.node and found.hosts(origin.agent or origin.node)
        return speaks and verified(found.key, signed, signature)
