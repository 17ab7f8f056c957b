"""Origins, claims and signers for the tests of provenance."""

from __future__ import annotations

from dataclasses import replace

from agentbus.content._cid import RAW, Cid, cid_of
from agentbus.content.provenance._in_toto_statement import Origin
from agentbus.content.provenance._signed_statements import OriginClaim, Proof
from agentbus.errors import NotYetTrusted, Unauthorized
from agentbus.security._enrolment_model import Enrolment
from agentbus.security._enrolment_signatures import signed_enrolment, verified_enrolment
from agentbus.security._nkeys import KeyPair, Kind, verified

NOW_S = 1_800_000_000
ISSUER = KeyPair(b"i" * 32, Kind.ACCOUNT)


class NodeKey:
    """A node's identity as a signer."""

    def __init__(self, pair: KeyPair) -> None:
        self.key_id = pair.public
        self.public_key = pair.key
        self.sign = pair.sign


def art(name: str) -> Cid:
    """The address of an artifact that holds its name."""
    return cid_of(RAW, name.encode())


def origin(name: str, *inputs: str, **facts: object) -> Origin:
    """What agent trainer of node n1 states about an artifact."""
    made = Origin(
        cid=art(name),
        made_from=tuple(map(art, inputs)),
        program="train.py",
        agent="trainer",
        node="n1",
        realm="town",
        made_us=NOW_S * 1_000_000 + 250_000,
    )
    return replace(made, **facts)  # pyright: ignore[reportArgumentType]


def claim(name: str, *inputs: str, **facts: object) -> OriginClaim:
    """The same as a claim."""
    return OriginClaim(origin(name, *inputs, **facts), Proof.NONE)


def enrolment(pair: KeyPair, node: str = "n1", names: tuple[str, ...] = ("trainer",)) -> bytes:
    """The enrolment of a node in realm town, valid for an hour from `NOW_S`."""
    facts = Enrolment(
        key=pair.key,
        realm="town",
        node=node,
        names=names,
        role="agent",
        issued_s=NOW_S,
        expires_s=NOW_S + 3600,
        issuer=ISSUER.key,
    )
    return signed_enrolment(facts, ISSUER)


def check(told: Origin, signed: bytes, signature: bytes) -> bool | None:
    """Verifies a signature as a member of realm town does, who trusts its issuers."""
    try:
        found = verified_enrolment(told.enrolment, {ISSUER.key: "agent"}, "town", told.made_us / 1e6)
    except NotYetTrusted:
        return None
    except Unauthorized:
        return False
    speaks = told.realm == found.realm and told.node == found.node and found.hosts(told.agent or told.node)
    return speaks and verified(found.key, signed, signature)
