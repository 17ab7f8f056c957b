"""Sign, verify and count proposals and votes. This module does no I/O.

The proposer and the voters sign the same fields, each with a word of their own. A proposal's id is a hash of its
content, so that a clerk cannot show one proposal under an id and collect votes for another.

A proposer can also choose an id, which stays the same when the proposal is repeated with another deadline or charter.
The chosen id is stored in the nonce, so it is signed, and every release can verify the proposal.

The signed fields are the charter's hash, the proposal's id and deadline, and the message with its full type name. A
voter also signs its answer, so a vote cannot be reused for another proposal.
"""

from __future__ import annotations

from collections import ChainMap
from collections.abc import Iterable, MutableMapping
from hashlib import sha256

from .._support._validation import shown, text
from ..errors import ConfigurationError, Unauthorized
from ..security._nkeys import KeyPair, public_nkey, verified
from ._charter import Charter
from ._codec import SignedProposal, SignedVote

MAX_PAYLOAD = 256 << 10
"""The maximum size of a proposed message, in bytes."""
MAX_CHOSEN_ID = 256
"""The maximum length of a chosen id, in characters."""
_DOMAIN = b"agentbus.votes.v1\n"
_CHOSEN = b"agentbus.votes.id\n"  # This prefix is longer than a random nonce.


def _digest(*parts: bytes) -> bytes:
    return sha256(b"".join(len(part).to_bytes(8, "big") + part for part in parts)).digest()


def _fields(proposal: SignedProposal) -> tuple[bytes, ...]:
    return proposal.charter_hash, proposal.type.encode(), proposal.payload, proposal.deadline_us.to_bytes(8, "big")


def id_of(proposal: SignedProposal) -> str:
    """Return a proposal's id, which has 32 hexadecimal digits."""
    return _digest(proposal.nonce, proposal.proposer, *_fields(proposal))[:16].hex()


def nonce_for(given: object) -> bytes:
    """Return the nonce that holds a chosen id. Raises `ConfigurationError`."""
    chosen = text("id", given)
    if not 0 < len(chosen) <= MAX_CHOSEN_ID or not chosen.isprintable():
        raise ConfigurationError(f"id={shown(chosen)} is not valid. Use 1 to {MAX_CHOSEN_ID} printable characters.")
    return _CHOSEN + chosen.encode()


def chosen_id(proposal: SignedProposal) -> str:
    """Return the id that the proposer has chosen, or an empty string."""
    return proposal.nonce.removeprefix(_CHOSEN).decode(errors="replace") if proposal.nonce.startswith(_CHOSEN) else ""


class ChosenIds:
    """Finds the first proposal that a member has made under a chosen id.

    A new charter can change a member's key or its name, so an id is registered under both.

    Args:
        earlier: Further ids, which this object finds but does not change.
    """

    def __init__(self, earlier: ChosenIds | None = None) -> None:
        self._first: MutableMapping[tuple[bytes | str | None, bytes], str] = (
            {} if earlier is None else ChainMap({}, earlier._first)
        )

    def add(self, proposal: SignedProposal, charter: Charter | None) -> None:
        """Register a proposal if it has a chosen id. Pass the charter under which it was made, if that is known."""
        if chosen_id(proposal):
            member = charter.member_of(proposal.proposer) if charter else None
            self.register(id_of(proposal), proposal.nonce, proposal.proposer, member)

    def register(self, proposal_id: str, nonce: bytes, proposer: bytes, member: str | None) -> None:
        """Register the chosen id in a nonce under the proposer's key, and under its name if that is known."""
        for owner in filter(None, (proposer, member)):
            self._first.setdefault((owner, nonce), proposal_id)

    def first(self, proposal: SignedProposal, charter: Charter) -> str | None:
        """Return the `Ballot.id` of the first proposal with the same proposer and chosen id, or None."""
        by_name = self._first.get((charter.member_of(proposal.proposer), proposal.nonce))
        return self._first.get((proposal.proposer, proposal.nonce), by_name)


class Ballot:
    """The texts that are signed for one proposal, and the checks of their signatures.

    Attributes:
        proposal: The proposal.
        id: The proposal's id.
    """

    def __init__(self, proposal: SignedProposal) -> None:
        self.proposal = proposal
        self.id = id_of(proposal)
        digest = _digest(self.id.encode(), *_fields(proposal))
        self._proposed = _DOMAIN + b"propose\n" + digest
        self._voted = {True: _DOMAIN + b"yes\n" + digest, False: _DOMAIN + b"no\n" + digest}

    @classmethod
    def create(
        cls, charter: Charter, type_name: str, payload: bytes, deadline_us: int, nonce: bytes, key: KeyPair
    ) -> Ballot:
        """Create and sign a proposal."""
        proposal = SignedProposal(
            charter_hash=charter.hash,
            nonce=nonce,
            type=type_name,
            payload=payload,
            deadline_us=deadline_us,
            proposer=key.key,
        )
        ballot = cls(proposal)
        proposal.signature = key.sign(ballot._proposed)
        return ballot

    def vote(self, yes: bool, key: KeyPair) -> SignedVote:
        """Sign a vote."""
        return SignedVote(member=key.key, yes=yes, signature=key.sign(self._voted[yes]))

    def check(self, charter: Charter) -> str:
        """Return the proposer's name. Raises `Unauthorized` unless a member has proposed this under the charter."""
        if self.proposal.charter_hash != charter.hash:
            raise Unauthorized(f"proposal {self.id} was made under another charter. Use the charter that is in force.")
        return _signer(charter, self.proposal.proposer, self._proposed, self.proposal.signature)

    def check_vote(self, charter: Charter, vote: SignedVote) -> str:
        """Return the voter's name. Raises `Unauthorized` unless a member has signed this vote on this proposal."""
        return _signer(charter, vote.member, self._voted[vote.yes], vote.signature)

    def outcome(self, charter: Charter, votes: Iterable[SignedVote]) -> bool | None:
        """Return whether these verified votes accept the proposal, or None if further votes could change the result."""
        yes, no = tally(charter, votes)
        needed = charter.threshold(self.proposal.type)
        return True if yes >= needed else False if charter.total_weight - no < needed else None


def tally(charter: Charter, votes: Iterable[SignedVote]) -> tuple[int, int]:
    """Return the weights of the yes votes and of the no votes. Only a member's first vote counts."""
    first: dict[str, bool] = {}
    for vote in votes:
        if (name := charter.member_of(vote.member)) is not None:
            first.setdefault(name, vote.yes)
    yes = sum(charter.weights.get(name, 1) for name, agrees in first.items() if agrees)
    return yes, sum(charter.weights.get(name, 1) for name in first) - yes


def check_key_pair(key: object) -> KeyPair:
    """Return the argument if it can sign. Raises `ConfigurationError`, which does not show the argument."""
    if not isinstance(key, KeyPair):
        raise ConfigurationError(
            f"the member's key is of type {shown(type(key).__name__)}. Pass an agentbus.security.KeyPair."
        )
    return key


def _signer(charter: Charter, key: bytes, signed: bytes, signature: bytes) -> str:
    name = charter.member_of(key)
    if name is None:
        raise Unauthorized(
            f"the key {public_nkey(key[:32])} is not a member of {charter.name!r}. Only members propose and vote."
        )
    if not verified(key, signed, signature):
        raise Unauthorized(f"the signature of member {name!r} does not match the proposal")
    return name
