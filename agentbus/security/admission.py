"""Admission policies, which decide whether a newcomer is enrolled and whether it gets a vote.

Call `decide` with the current time, and combine policies with `AllOf`. The policies do no I/O. None of them proves that
an applicant is honest.

* `RealmKey` admits newcomers that know a secret of the realm.
* `Quorum` admits newcomers for which k of n members have signed.
* `Puzzle` demands a proof of work. **It does not stop a Sybil attack.** It slows the attack by a constant factor, and
  it slows weak machines more than strong ones.
* `Quota` limits the newcomers of each sponsor in a period. Further newcomers are declined, or get no vote.
* `Probation` admits all newcomers, but delays their vote.

Every policy uses bounded memory, and a policy that declines remembers only used nonces. Nobody can vouch for itself. A
voucher counts once, for one application, until it expires.

Reference: J. Douceur, The Sybil Attack (IPTPS 2002), which shows that a network without an enrolling authority cannot
tell whether many identities belong to one owner.
"""

from __future__ import annotations

import hmac
from collections import deque
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass
from hashlib import sha256
from typing import Literal, NamedTuple, Protocol

from ..errors import ConfigurationError
from ._nkeys import KEY_BYTES, KeyPair, verified

__all__ = [
    "Admission",
    "Admitted",
    "AllOf",
    "Application",
    "Challenge",
    "Decision",
    "Declined",
    "Probation",
    "Puzzle",
    "Quorum",
    "Quota",
    "RealmKey",
    "Voucher",
    "join_proof",
    "solve",
    "vouch",
]

VOUCHER = b"agentbus voucher v2\0"
JOIN = b"agentbus join v1\0"
PUZZLE = b"agentbus puzzle v1\0"
MAX_SPONSORS = 4096
MAX_SPENT = 65536
MAX_VOUCHERS = 64
_STAMP, _MAC, _COUNTER = 8, 16, 8


class Voucher(NamedTuple):
    """A member's signature in support of an application.

    Attributes:
        key: The member's public key.
        signature: The signature over `until_s` and the application's body.
        until_s: The expiry time, in seconds since 1970.
    """

    key: bytes
    signature: bytes
    until_s: int


class Challenge(NamedTuple):
    """A proof-of-work puzzle for `solve`. The hash of a solution must start with `bits` zero bits."""

    nonce: bytes
    bits: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Application:
    """A newcomer's request to be enrolled. The enroller has checked that the newcomer holds the key.

    Attributes:
        body: The encoded request, which names the key, realm, node, agents and role. Vouchers and `join` cover these
            bytes.
        key: The newcomer's Ed25519 public key, 32 bytes.
        realm: The name of the realm that the newcomer wants to join.
        sponsor: The first vouching member's key, or empty.
        vouchers: The signatures of the members that vouch for the newcomer.
        join: The result of `join_proof`, which `RealmKey` checks.
        solution: The result of `solve`, which `Puzzle` checks.
        members: The keys of the members that may currently vouch.
    """

    body: bytes
    key: bytes
    realm: str
    node: str
    role: str = ""
    sponsor: bytes = b""
    vouchers: tuple[Voucher, ...] = ()
    join: bytes = b""
    solution: bytes = b""
    members: Collection[bytes] = ()


@dataclass(frozen=True, slots=True)
class Admitted:
    """The decision to enroll a newcomer.

    Attributes:
        vote: Whether the newcomer will have a vote.
        vote_after_s: Seconds until the newcomer gets its vote.
    """

    vote: bool = True
    vote_after_s: float = 0.0


@dataclass(frozen=True, slots=True)
class Declined:
    """The decision not to enroll a newcomer.

    `reason` is for people. `puzzle` is a proof of work to solve first, or None.
    """

    reason: str
    puzzle: Challenge | None = None


Decision = Admitted | Declined
"""The result of `Admission.decide`, which is `Admitted` or `Declined`."""


class Admission(Protocol):
    """The interface of an admission policy.

    A *newcomer* is a node that applies to the enroller. See docs/guides/admission.md.
    """

    def decide(self, application: Application, now: float) -> Decision:
        """Decide on an application. `now` is in seconds since 1970."""
        ...


class AllOf:
    """Admits a newcomer only if all policies admit it. The first policy that declines ends the evaluation.

    Put `Quota` last, because it also counts newcomers that a later policy declines.

    Args:
        policies: At least one policy, in the order of evaluation.
    """

    def __init__(self, *policies: Admission) -> None:
        if not policies:
            raise ConfigurationError("AllOf() without policies would admit anybody. Pass at least one policy.")
        self.policies = policies

    def decide(self, application: Application, now: float) -> Decision:
        """See `Admission.decide`."""
        vote, after_s = True, 0.0
        for policy in self.policies:
            decision = policy.decide(application, now)
            if isinstance(decision, Declined):
                return decision
            vote, after_s = vote and decision.vote, max(after_s, decision.vote_after_s)
        return Admitted(vote, after_s)


def join_proof(secret: str, body: bytes) -> bytes:
    """Prove knowledge of the realm's join key without revealing the key."""
    return hmac.digest(secret.encode(), JOIN + body, sha256)


class RealmKey:
    """Admits newcomers that know the realm's join key, which is a shared secret.

    Args:
        secret: The join key, or a function that returns it.
    """

    def __init__(self, secret: str | Callable[[], str]) -> None:
        self._secret = secret
        self._present()

    def __repr__(self) -> str:
        return "RealmKey(...)"

    def decide(self, application: Application, now: float) -> Decision:
        """See `Admission.decide`."""
        if hmac.compare_digest(join_proof(self._present(), application.body), application.join):
            return Admitted()
        if not application.join:
            return Declined("this realm demands the join key. Pass it with --join-key.")
        return Declined("that is not this realm's join key")

    def _present(self) -> str:
        secret = self._secret() if callable(self._secret) else self._secret
        if not secret:
            raise ConfigurationError("RealmKey: the secret is empty. Give the realm's join key.")
        return secret


def vouch(member: KeyPair, body: bytes, until_s: float) -> Voucher:
    """Sign an `Application.body` with the key pair `member`, and return the `Voucher`.

    The voucher is valid until `until_s`, in seconds since 1970.
    """
    return Voucher(member.key, member.sign(_word(body, int(until_s))), int(until_s))


def _word(body: bytes, until_s: int) -> bytes:
    return VOUCHER + until_s.to_bytes(8, "big") + body


class Quorum:
    """Admits a newcomer if at least `k` different members have vouched for it by signing its application.

    This protects against up to ``k - 1`` malicious members. By default, a member may vouch if it has a vote or the role
    ``operator``.

    Args:
        k: The number of members that must vouch.
        members: The public keys that may vouch, by default `Application.members`.
    """

    def __init__(self, k: int, members: Collection[bytes] | None = None) -> None:
        if k < 1 or (members is not None and k > len(set(members))):
            raise ConfigurationError(f"Quorum: k={k} must be at least 1, and at most the number of members")
        self._k = k
        self._members = members

    def decide(self, application: Application, now: float) -> Decision:
        """See `Admission.decide`."""
        members = application.members if self._members is None else self._members
        good = vouching(application, members, now)
        if len(good) >= self._k:
            return Admitted()
        have = f"{len(good)} member has" if len(good) == 1 else f"{len(good)} members have"
        return Declined(
            f"{have} signed for this node, but the quorum is {self._k}. "
            "Run agentbus identity request, and ask members to run agentbus identity vouch."
        )


def solve(challenge: bytes, key: bytes, realm: str, bits: int) -> bytes:
    """Solve a puzzle. This takes ``2 ** bits`` hashes on average, and Python computes about a million a second.

    Returns:
        The value for `Application.solution`.
    """
    prefix = sha256(PUZZLE + realm.encode() + b"\0" + key + challenge)
    counter = 0
    while True:
        guess = prefix.copy()
        tail = counter.to_bytes(_COUNTER, "big")
        guess.update(tail)
        if int.from_bytes(guess.digest(), "big") >> (256 - bits) == 0:
            return challenge + tail
        counter += 1


class Puzzle:
    """Admits newcomers that solve a proof-of-work puzzle.

    The hash covers the newcomer's key, the realm's name and the enroller's nonce (A. Back, Hashcash, 2002).

    A puzzle slows a Sybil attack, but does not stop it. A GPU computes a billion hashes a second, so with ``bits=20``
    it creates a thousand identities a second. Use `Quorum`, `Quota` and `Probation` against such attacks.

    The option ``--admit puzzle:BITS`` accepts at most 24 bits.

    Args:
        bits: The number of leading zero bits in the hash, from 1 to 64.
        secret: The secret with which the enroller recognizes its own nonces, at least 16 bytes.
        valid_s: How long a single-use nonce is valid.
    """

    def __init__(self, bits: int, secret: bytes, valid_s: float = 120.0) -> None:
        if not 1 <= bits <= 64 or len(secret) < 16 or not 0 < valid_s < float("inf"):
            raise ConfigurationError(
                "Puzzle: bits must be from 1 to 64, the secret must have at least 16 bytes, and valid_s must be above 0"
            )
        self.bits = bits
        self._secret = secret
        self._valid_s = valid_s
        self._spent: dict[bytes, float] = {}

    @property
    def expected_hashes(self) -> int:
        """The average number of hashes for a solution."""
        return 1 << self.bits

    def challenge(self, key: bytes, realm: str, now: float) -> bytes:
        """Create a nonce for this key, which the enroller need not store."""
        stamp = int(now * 1000).to_bytes(_STAMP, "big")
        return stamp + self._mac(stamp, key, realm)

    def decide(self, application: Application, now: float) -> Decision:
        """See `Admission.decide`."""
        solution, key, realm = application.solution, application.key, application.realm
        if len(solution) != _STAMP + _MAC + _COUNTER:
            puzzle = Challenge(self.challenge(key, realm, now), self.bits)
            return Declined(f"solve the puzzle first; it takes about {self.expected_hashes} hashes", puzzle)
        stamp, challenge = solution[:_STAMP], solution[:-_COUNTER]
        if not hmac.compare_digest(self._mac(stamp, key, realm), solution[_STAMP:-_COUNTER]):
            return Declined("this enroller has not issued the puzzle for this key and realm")
        until = int.from_bytes(stamp, "big") / 1000 + self._valid_s
        if now >= until:
            return Declined(f"the puzzle expired after {self._valid_s:g} s. Ask for another.")
        digest = sha256(PUZZLE + realm.encode() + b"\0" + key + solution).digest()
        if int.from_bytes(digest, "big") >> (256 - self.bits):
            return Declined("that does not solve the puzzle")
        if challenge in self._spent:
            return Declined("the puzzle has been used: ask for another")
        if len(self._spent) >= MAX_SPENT:
            self._spent = {nonce: end for nonce, end in self._spent.items() if end > now}
            if len(self._spent) >= MAX_SPENT:
                return Declined("too many newcomers are applying. Try again later.")
        self._spent[challenge] = until
        return Admitted()

    def _mac(self, stamp: bytes, key: bytes, realm: str) -> bytes:
        return hmac.digest(self._secret, PUZZLE + stamp + key + realm.encode(), sha256)[:_MAC]


class Quota:
    """Limits how many identities one sponsor (the signer of the first voucher) may bring in during a period.

    Newcomers without a sponsor are counted together. A key that applies again counts as a further newcomer only if it
    uses another node name.

    A newcomer counts against a member only if that member has signed its application, so nobody can use up another
    member's quota.

    Args:
        per_sponsor: The maximum number of newcomers in `period_s`.
        beyond: Whether excess newcomers are declined, or enrolled without a vote.
    """

    def __init__(self, per_sponsor: int, period_s: float, *, beyond: Literal["decline", "no vote"] = "decline") -> None:
        if per_sponsor < 0 or not 0 < period_s < float("inf") or beyond not in ("decline", "no vote"):
            raise ConfigurationError("Quota: use per_sponsor >= 0, period_s > 0, beyond='decline' or 'no vote'")
        self._per_sponsor = per_sponsor
        self._period_s = period_s
        self._beyond = beyond
        self._admitted: dict[bytes, deque[tuple[float, bytes]]] = {}

    def kept(self) -> dict[bytes, list[tuple[float, bytes]]]:
        """Return each sponsor's newcomers and their admission times, for `recall` after a restart."""
        return {sponsor: list(times) for sponsor, times in self._admitted.items() if times}

    def recall(self, kept: Mapping[bytes, Iterable[tuple[float, bytes]]]) -> None:
        """Restore the counts from a result of `kept`."""
        self._admitted = {sponsor: deque(times) for sponsor, times in kept.items()}

    def follow(self, former: bytes, key: bytes) -> None:
        """Move a sponsor's count from the key `former` to `key`."""
        if former != key and former in self._admitted:
            times = [*self._admitted.pop(former), *self._admitted.get(key, ())]
            self._admitted[key] = deque(sorted(times))

    def decide(self, application: Application, now: float) -> Decision:
        """See `Admission.decide`."""
        # Only the first voucher counts, so that one newcomer does not use the quotas of several members.
        sponsor = application.sponsor
        if sponsor and not vouching(application, (sponsor,), now):
            return Declined("it names a sponsor that has not signed for it")
        since = now - self._period_s
        times = self._admitted.get(sponsor, deque[tuple[float, bytes]]())
        while times and times[0][0] <= since:
            times.popleft()
        asking = application.key + application.node.encode()  # A key that applies under another name counts again.
        if any(who == asking for _, who in times):
            return Admitted()
        if len(times) < self._per_sponsor and self._has_room(sponsor, since):
            times.append((now, asking))
            self._admitted[sponsor] = times
            return Admitted()
        if self._beyond == "no vote":
            return Admitted(vote=False)
        again_s = f". Try again in {times[0][0] - since:.0f} s" if times else ""
        return Declined(
            f"its sponsor has reached the quota, with {len(times)} enrolled within {self._period_s:g} s{again_s}"
        )

    def _has_room(self, sponsor: bytes, since: float) -> bool:
        if sponsor not in self._admitted and len(self._admitted) >= MAX_SPONSORS:
            self._admitted = {who: times for who, times in self._admitted.items() if times and times[-1][0] > since}
        return sponsor in self._admitted or len(self._admitted) < MAX_SPONSORS


class Probation:
    """Admits all newcomers, but gives each newcomer its vote only after a delay.

    Args:
        seconds: The length of the delay.
    """

    def __init__(self, seconds: float) -> None:
        if not 0 <= seconds < float("inf"):
            raise ConfigurationError(f"Probation: seconds={seconds!r}: use a number of 0 or more")
        self._seconds = seconds

    def decide(self, application: Application, now: float) -> Decision:
        """See `Admission.decide`."""
        return Admitted(vote_after_s=self._seconds)


def quotas(policy: Admission) -> Iterator[Quota]:
    """Yield the quotas of a policy in order. An enroller stores their counts."""
    if isinstance(policy, AllOf):
        for each in policy.policies:
            yield from quotas(each)
    elif isinstance(policy, Quota):
        yield policy


def longest_quota_s(policy: Admission) -> float:
    """Return the longest period of a policy's quotas in seconds, or 0 if it has no quota."""
    return max((quota._period_s for quota in quotas(policy)), default=0.0)  # pyright: ignore[reportPrivateUsage]


def release_puzzle(policy: Admission, solution: bytes) -> None:
    """Let a solution be used again, because the admission that has used it could not be stored."""
    if isinstance(policy, AllOf):
        for each in policy.policies:
            release_puzzle(each, solution)
    elif isinstance(policy, Puzzle):
        policy._spent.pop(solution[:-_COUNTER], None)  # pyright: ignore[reportPrivateUsage]


def vouching(application: Application, members: Iterable[bytes], now: float) -> set[bytes]:
    """Return the members whose voucher for the application is still valid, excluding the applicant itself."""
    wanted = frozenset(members) - {application.key}
    vouchers = {voucher.key: voucher for voucher in application.vouchers[:MAX_VOUCHERS] if voucher.until_s > now}
    return {
        key
        for key, (_, signature, until_s) in vouchers.items()
        if key in wanted and len(key) == KEY_BYTES and verified(key, _word(application.body, until_s), signature)
    }
