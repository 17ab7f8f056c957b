"""The records of the register that a realm's enrollers share. This module does no I/O.

==================== ============ ================================================================================
key                  writer       content
==================== ============ ================================================================================
operator.realm       the operator ``realm.json``, and the account with its revocations
operator.granter     the operator the public key that signs the grants of join tokens
operator.node.NAME   the operator the node's enrolment by hand, and its one-time tokens
node.NAME            enrollers    the node's key, its former keys, its used tokens and its entries in the quotas
==================== ============ ================================================================================

A decision changes only the record of one node, so each decision is one write. The operator's records are signed with
the key of the role ``operator``, so any enroller can pass them on, and no enroller of a new realm can forge them.
"""

from __future__ import annotations

import json
import zlib
from base64 import b64decode, b64encode
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace
from typing import Any, NamedTuple

from ...errors import ConfigurationError, Unauthorized
from .._nkeys import KEY_BYTES, SIGNATURE_BYTES, KeyPair, Kind, public_nkey, verified
from ..electorate._model import Member
from ._jwt import decode, signing_keys
from ._registry_file import RegistryFile, registry_as_json, registry_of_json
from ._state_file import RealmState

REALM_KEY, GRANTER_KEY, BY_HAND, NODE = "operator.realm", "operator.granter", "operator.node.", "node."
UNREADABLE = (ValueError, KeyError, TypeError, AttributeError, zlib.error, ConfigurationError, Unauthorized)
"""The errors that reading a damaged or forged record can raise."""
_DOMAIN = b"agentbus operator record v1\0"
_MAX_BYTES = 1 << 24


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeRecord:
    """Everything that the register holds about one node name. Times are seconds since 1970.

    Attributes:
        entries: The node's part of the register.
        bound_s: When the current key got the name, or 0 if a renewal has brought an unknown key.
        updated_s: When the record was written.
        keep_s: When the record may be deleted.
        joined: Whether the node has joined with a join token.
        absent: Whether such a node has been disconnected for a while. It then keeps its name, but has no seat.
    """

    entries: RegistryFile
    bound_s: float = 0.0
    updated_s: float = 0.0
    keep_s: float = 0.0
    joined: bool = False
    absent: bool = False

    @property
    def member(self) -> Member | None:
        return next(iter(self.entries.members), None)

    def encode(self) -> bytes:
        fields = {name: getattr(self, name) for name in ("bound_s", "updated_s", "keep_s", "joined", "absent")}
        return json.dumps({**fields, "entries": registry_as_json(self.entries)}).encode()

    @classmethod
    def decode(cls, body: bytes) -> NodeRecord:
        """Raises one of `UNREADABLE`."""
        fields = json.loads(body)
        times = {name: float(fields[name]) for name in ("bound_s", "updated_s", "keep_s")}
        flags = {name: bool(fields[name]) for name in ("joined", "absent")}
        return cls(entries=registry_of_json(fields["entries"]), **times, **flags)  # pyright: ignore[reportArgumentType]


@dataclass(frozen=True, slots=True, kw_only=True)
class RealmRecord:
    """The realm's settings. Each change of the settings gives the account a later time, which orders these records."""

    state: RealmState
    account_jwt: str

    def encode(self) -> bytes:
        # The account repeats the permissions for every key.
        return zlib.compress(json.dumps([self.state.as_json(), self.account_jwt]).encode())

    @classmethod
    def decode(cls, body: bytes) -> RealmRecord:
        """Raises one of `UNREADABLE`."""
        state, jwt = json.loads(zlib.decompressobj().decompress(body, _MAX_BYTES))
        return cls(state=RealmState.of_json(state), account_jwt=jwt)


class GranterRecord(NamedTuple):
    """The public key that signs the grants of join tokens, and the time at which the operator chose it.

    It has a record of its own, so that a command in an old copy of the realm's folder cannot bring back old tokens.
    """

    key: bytes = b""
    updated_s: float = -1.0

    def encode(self) -> bytes:
        return json.dumps([self.key.hex(), self.updated_s]).encode()

    @classmethod
    def decode(cls, body: bytes) -> GranterRecord:
        """Raises one of `UNREADABLE`."""
        key, updated_s = json.loads(body)
        return cls(bytes.fromhex(key), float(updated_s))


def signed(key: str, body: bytes, signer: KeyPair) -> bytes:
    """Sign one of the operator's records."""
    return signer.key + signer.sign(_DOMAIN + key.encode() + b"\0" + body) + body


def opened(key: str, record: bytes) -> tuple[str, bytes]:
    """Return the public NKEY that has signed a record, and the record's body. Raises `Unauthorized`."""
    signer, signature = record[:KEY_BYTES], record[KEY_BYTES : KEY_BYTES + SIGNATURE_BYTES]
    body = record[KEY_BYTES + SIGNATURE_BYTES :]
    if not verified(signer, _DOMAIN + key.encode() + b"\0" + body, signature):
        raise Unauthorized("the record's signature is not valid")
    return public_nkey(signer, Kind.ACCOUNT), body


def verified_realm(record: bytes, operator: str) -> RealmRecord:
    """Check that the NATS operator has authorized the signer of the realm's record. Raises one of `UNREADABLE`."""
    signer, body = opened(REALM_KEY, record)
    realm = RealmRecord.decode(body)
    account, public = decode(realm.account_jwt), realm.state.public
    if (account["iss"], account["sub"], account["iat"]) != (operator, public.account, public.issued_s):
        raise Unauthorized("the realm's operator has not signed the account in the record")
    if signing_keys(account).get(signer) != "operator":
        raise Unauthorized("the record was not signed with a key of the role operator")
    return realm


def entries_of(register: RegistryFile, node: str) -> RegistryFile:
    """Return one node's part of a register."""
    quotas = [
        {
            sponsor: own
            for sponsor, counted in quota.items()
            if (own := [(at_s, newcomer) for at_s, newcomer in counted if newcomer[KEY_BYTES:] == node.encode()])
        }
        for quota in register.quotas
    ]
    return RegistryFile(
        members=tuple(each for each in register.members if each.node == node),
        former=tuple(each for each in register.former if each.node == node),
        tokens={key: token for key, token in register.tokens.items() if token.node == node},
        quotas=quotas if any(quotas) else [],
    )


def assembled(records: Iterable[NodeRecord]) -> RegistryFile:
    """Combine the records of nodes into one register."""
    parts = [record.entries for record in records]
    register = RegistryFile(
        members=tuple(member for part in parts for member in part.members),
        former=tuple(member for part in parts for member in part.former),
        tokens={key: token for part in parts for key, token in part.tokens.items()},
        quotas=[{} for _ in range(max((len(part.quotas) for part in parts), default=0))],
    )
    for part in parts:
        for quota, own in zip(register.quotas, part.quotas, strict=False):
            for sponsor, counted in own.items():
                quota.setdefault(sponsor, []).extend(counted)
    for quota in register.quotas:
        for counted in quota.values():
            counted.sort()
    for part in parts:  # A sponsor cannot escape its quota by changing its key.
        for former in part.former if part.members else ():
            register.follow(former.key, part.members[0].key)
    return register


def _completed(record: NodeRecord, earlier: NodeRecord) -> NodeRecord:
    """Read a stored record that lacks a node's agents and token, by taking them from another record of the node."""
    known = {each.key: each for each in (*earlier.entries.former, *earlier.entries.members)}
    own, other = record.member, earlier.member
    if own and other and other.issued_s <= own.issued_s < other.until_s and own.by_hand_s == other.by_hand_s:
        known.setdefault(own.key, other)  # The name was not free, so the node has rotated its key.

    def complete(member: Member) -> Member:
        before = known.get(member.key)
        if member.names is not None or before is None or before.names is None:
            return member
        return replace(
            member,
            names=before.names,
            gateway=before.gateway,
            token=before.token,
            token_changed_s=before.token_changed_s,
            other_until_s=before.last_expiry_s,
        )

    members, former = (tuple(map(complete, each)) for each in (record.entries.members, record.entries.former))
    return replace(record, entries=replace(record.entries, members=members, former=former))


def with_late_renewal(record: NodeRecord, earlier: NodeRecord) -> NodeRecord:
    """Keep a renewal that an enroller has granted without a quorum, before it had read the node's admission."""
    admitted = record.member
    renewed = earlier.member
    if earlier.bound_s or not record.bound_s or admitted is None or renewed is None:
        return record
    if renewed.key != admitted.key or renewed.until_s <= admitted.until_s:
        return record
    member = replace(admitted, until_s=renewed.until_s)
    entries = replace(record.entries, members=(member,))
    return replace(record, entries=entries, keep_s=max(record.keep_s, earlier.keep_s))


def combined(by_hand: NodeRecord, enrolled: NodeRecord) -> NodeRecord:
    """Combine the operator's record of a node with the enrollers' record. The key that got the name last counts."""
    enrolled = _completed(enrolled, by_hand)
    entries, own, other = enrolled.entries, enrolled.member, by_hand.member
    used = {key: token for key, token in entries.tokens.items() if token.used_by}
    entries = replace(entries, tokens={**entries.tokens, **by_hand.entries.tokens, **used})
    keep_s = max(by_hand.keep_s, enrolled.keep_s)
    if other is None or by_hand.bound_s <= enrolled.bound_s:
        return replace(enrolled, entries=entries, keep_s=keep_s)
    if own is not None and own.key == other.key:  # The node has renewed before the operator's record arrived.
        other = replace(other, until_s=max(other.until_s, own.until_s), hosted=own.hosted)
    keys = {each.key: each for each in (*by_hand.entries.former, *entries.former, *entries.members)}
    entries = replace(entries, members=(other,), former=tuple(each for each in keys.values() if each.key != other.key))
    return NodeRecord(entries=entries, bound_s=by_hand.bound_s, updated_s=enrolled.updated_s, keep_s=keep_s)


def records_as_text(records: Mapping[str, bytes]) -> str:
    """Serialize records for a file."""
    return json.dumps({key: b64encode(record).decode() for key, record in records.items()}) + "\n"


def records_of_text(text: str) -> dict[str, bytes]:
    """Parse the result of `records_as_text`. Raises one of `UNREADABLE`."""
    fields: dict[str, Any] = json.loads(text)
    return {key: b64decode(record) for key, record in fields.items()}
