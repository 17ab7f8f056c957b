"""Sign a node's outgoing frames, and reject incoming frames that are forged, expired or replayed.

A frame costs one signature and one verification, however many messages it holds. An enrolment is verified once, and
then cached by its bytes. Durable frames hold one event each, so they may share a signature (see `_shared_signatures`).

Design decisions:

* Every frame carries the sender's enrolment, because a node that has just subscribed could not resolve a reference to
  an earlier frame.
* The reply subject is signed, and must be in the signer's own inbox. Otherwise an attacker could forward a request and
  divert its reply.
* A rejected frame gets no reply, because a reply to a copy would end the original sender's call.
* The guard numbers frames by sender and subject (see `_replay_protection`). The frame's own sequence number counts all
  subjects of a node, and a receiver subscribes to only some of them.

docs/guides/encryption.md has the rules for users.
"""

from __future__ import annotations

import time
from collections import OrderedDict
from collections.abc import Callable, Sequence
from copy import copy
from dataclasses import dataclass
from hashlib import sha256
from itertools import groupby
from math import inf
from operator import itemgetter

from .._support._storage_defaults import REPLICAS
from .._support._subjects import node_of, worker_number
from ..errors import AgentBusError, ConfigurationError, NotYetTrusted, Unauthorized
from ..limits import FORGED, INVALID, Watcher
from ..messaging._durable._seen_horizon import STORABLE_S
from ..runtime._node_state import nodes
from ..transports._interface import EventBeforeStart, ExpiredFrame, Job, Opened, Transport
from ._checked_header import MICRO, CheckedHeader, VerifiedEnrolment
from ._enrolment_codec import decode_enrolment
from ._enrolment_model import Enrolment
from ._enrolment_signatures import Distrust, FormerIssuers, Issuers, NodeAttester, verified_enrolment
from ._graylist_flood_check import GraylistSampler
from ._nkeys import SIGNATURE_BYTES, KeyPair, verified
from ._pending_claim import PendingClaim
from ._record_cipher import XChaChaCipher
from ._replay_claim_store import ClaimStore
from ._replay_protection import BEFORE_BOOT, CAPACITY, ReplayDetector, ReplayVerdict
from ._shared_signatures import MAX_LEAVES, ROOT_DOMAIN, RootVerifier, merkle_tree
from ._signed_frame_format import (
    DOMAIN,
    OVERHEAD,
    Header,
    frame_hash,
    new_tuple,
    own_fields,
    packed,
    packed_proof,
    parsed,
    shared_heads,
    signable,
)
from ._user_signatures import GatewaySignatures

KNOWN = 4096
"""The number of verified enrolments in the cache."""
STREAMS = 65536
"""The number of streams whose last frame number is remembered. An evicted stream continues above all evicted
numbers."""
SHORT = 128
"""A subject with more characters is stored as a hash, to save memory."""


@dataclass(slots=True)
class GuardCounters:
    """Counts of the frames that a guard has signed, accepted and refused.

    A *frame sequence* consists of the consecutively numbered frames of one key, sender name, subject and run of a node.

    Attributes:
        sealed: Signed outgoing frames.
        opened: Accepted incoming frames.
        forged: Frames that were malformed, altered, moved to another subject, or not signed by the key that they name.
        strangers: Frames without a valid enrolment for the sender's name.
        stale: Frames that were issued too long ago, or in the future.
        replayed: Live frames that had arrived before, or were issued before this node started.
        skipped: Live frames that were missing when a later frame of their sequence arrived.
        late: Skipped frames that arrived afterwards. The rest are lost or in transit.
        again: Durable frames that were redelivered and accepted.
        copies: Durable frames refused as already handled or stored twice.
        forgotten: Durable frames refused because their sequence was forgotten (see `Guard`).
        ignored: Frames that `Guard.watcher` ignores.
    """

    sealed: int = 0
    opened: int = 0
    forged: int = 0
    strangers: int = 0
    stale: int = 0
    replayed: int = 0
    skipped: int = 0
    late: int = 0
    again: int = 0
    copies: int = 0
    forgotten: int = 0
    ignored: int = 0

    @property
    def refused(self) -> int:
        """The total number of refused frames."""
        durable = self.copies + self.forgotten
        return self.forged + self.strangers + self.stale + self.replayed + durable + self.ignored


class Guard:
    """Signs and verifies the frames of one node. Use it as ``Node(..., name=..., guard=Guard(...))``.

    A node with an `Identity` already has this `FrameGuard`. Without an enroller, create an issuer's `KeyPair`, sign an
    `Enrolment` for each node with `signed_enrolment`, and pass ``issuers={issuer.key: "agent"}``. Refusals are logged
    at a limited rate. See docs/guides/encryption.md for the rules, and docs/wire.md#frames for the format.

    A job's result is accepted only from its winner, and an unsigned reply only with ``plain=True``. A refused signed
    request gets no reply, which could otherwise fail the real sender's call.

    To detect replays, the guard remembers the last 4,096 frame numbers of each sender and subject, and refuses lower
    numbers. Live frames from before its start are refused, except replies to its own requests. A sender whose clock is
    1 s slow is therefore refused for a second. If that clock is 1 s fast, a receiver that restarts within that second
    can accept a replay.

    ``agentbus run`` and `agentbus.run` wait for 0.25 s before they start the agents, to tolerate a sender whose clock
    is slightly behind.

    If a node's clock disagrees with the broker and most senders, the node releases its singletons and its entities'
    partitions, but reclaims them if no other node takes over. While several senders disagree with its clock, its other
    agents also unsubscribe. The broker's time comes from the server that leads the event log.

    A durable event must be stored within `durable_s` of its signature, and may then wait in the log for any time. An
    event with a future timestamp becomes a dead letter after waiting for a day.

    A durable event's position is stored as a *claim* in the stream ``agentbus_{realm}_seen``, and copies at other
    positions are refused. An event whose delivery was lost can return after more than 4,096 later events, so a durable
    handler also remembers up to 512 ranges of missing numbers. An event from an older range becomes a dead letter.

    Signatures have these limits:

    * The broker can delay and drop messages, and can falsely report "no responders". With ``plain=True``, so can an
      attacker who guesses the request's number.
    * A leaked key can backdate durable events to any time within its enrolment. Run
      ``agentbus realm rotate DIR ROLE --cut`` for the node's role.
    * A malicious node can withhold durable events from a consumer with false claims, or stop all durable events by
      filling the 4 GiB of the claims' stream. Revoke the node, purge ``{realm}.seen.{node}.>``, and restart the
      consumers.
    * For each sending key, a consumer remembers about 10,000 recently used frame sequences (see `GuardCounters`). An
      event of an unknown sequence becomes a dead letter unless it is newer than all forgotten events, so avoid very
      many subjects.
    * Any writer to the event stream can take a future event's id. The publisher then uses a random broker id, so only
      subscribers can recognize a repetition, by `Context.message_id`.

    For a live message, ``ctx.delivery.number`` is the frame's number for its sender and subject. ``skipped`` counts the
    missing frames directly before it, and ``late`` means out of order.

    Args:
        enrolment: The node's `signed_enrolment`.
        issuers: See `RealmFile.issuers`.
        former: See `RealmFile.former_issuers`.
        window_s: How long a live frame is valid.
        skew_s: How far clocks may differ.
        durable_s: How long after its signature the broker may store a durable frame, at most 30 days.
        capacity: The number of remembered live frame sequences.
        replicas: The replicas of the claims' stream.
        clock: Returns seconds since 1970. The default is the node's clock.

    Attributes:
        counters: The `GuardCounters`.
        user_signatures: Signs and verifies the statements from which `Context.user` comes.
        watcher: The agent that decides which senders to ignore, such as a `Scorekeeper`, or None.

    Raises:
        Unauthorized: The enrolment is not valid, or is for another key.
        ConfigurationError: A duration is out of range.
    """

    _record_cipher = XChaChaCipher()

    def __init__(
        self,
        pair: KeyPair,
        enrolment: bytes,
        issuers: Issuers,
        realm: str,
        *,
        former: FormerIssuers | None = None,
        window_s: float = 30.0,
        skew_s: float = 2.0,
        durable_s: float = STORABLE_S,
        capacity: int = CAPACITY,
        replicas: int = REPLICAS,
        clock: Callable[[], float] | None = None,
    ) -> None:
        for name, seconds in (("window_s", window_s), ("skew_s", skew_s), ("durable_s", durable_s)):
            if not 0 < seconds < 1e9:
                raise ConfigurationError(f"{name}={seconds!r}: use a number of seconds above 0")
        self.counters = GuardCounters()
        self.watcher: Watcher | None = None
        self._issuers = dict(issuers)
        self._former = dict(former or {})
        self._distrust = Distrust()
        self._realm = realm
        self._window_us = int(window_s * MICRO)
        self._skew_us = int(skew_s * MICRO)
        self._durable_us = int(min(durable_s, STORABLE_S) * MICRO)
        self._capacity = capacity
        self._replicas = replicas
        self._clock = clock
        self._now_us = _microseconds(clock or time.time)
        self._pair, self._enrolment, self._own = self._believed(pair, enrolment, self._issuers)
        self.user_signatures = GatewaySignatures(pair, enrolment, self._issuers, self._former, realm)
        self._known: OrderedDict[bytes, VerifiedEnrolment] = OrderedDict()
        self._isolated = GraylistSampler()
        self._checked: CheckedHeader | None = None
        self._roots = RootVerifier()
        self._on_frame_age: Callable[[bytes, float], None] | None = None  # see `runtime/_clock_check`
        self._begun = 0
        self._latest_us: float = inf  # while `_open_stored` runs, the time at which its frame was stored
        self._ignores_age = False
        self._restart(0)

    def renew(
        self,
        enrolment: bytes,
        pair: KeyPair | None = None,
        issuers: Issuers | None = None,
        former: FormerIssuers | None = None,
    ) -> None:
        """Switch a running node to a new enrolment, and optionally to a new `pair`, `issuers` or `former`.

        The old enrolment stays valid until it expires. Raises `Unauthorized` for another node's enrolment.
        """
        known_issuers = self._issuers if issuers is None else dict(issuers)
        pair, enrolment, own = self._believed(pair or self._pair, enrolment, known_issuers)
        if own.enrolment.node != self._own.enrolment.node:
            raise Unauthorized(f"the enrolment is for node {own.enrolment.node!r}, not {self._own.enrolment.node!r}")
        self._pair, self._enrolment, self._own = pair, enrolment, own
        self._trust(known_issuers, self._former if former is None else former, self._distrust)

    def _trust(self, issuers: Issuers, former: FormerIssuers, distrust: Distrust) -> None:
        """Replace the keys by which other nodes are verified, even if they exclude this node's own enrolment."""
        self._issuers = dict(issuers)
        self._former = dict(former)
        self._distrust = distrust
        self._checked = None
        self._known = OrderedDict(
            (signed, known)
            for signed, known in self._known.items()
            if issuers.get(known.enrolment.issuer) == known.enrolment.role and known.until_us is None
        )
        self.user_signatures = GatewaySignatures(
            self._pair, self._enrolment, self._issuers, self._former, self._realm, distrust
        )

    def _for_accepted(self) -> Guard:
        """Return a guard for a dead letter that an operator has accepted. It trusts every former key, and any age."""
        lenient, replaced = copy(self), {key: role for key, (role, _) in self._former.items()}
        lenient._trust({**self._distrust.cut, **replaced, **self._issuers}, {}, Distrust())
        lenient._ignores_age = True
        return lenient

    @property
    def enrolment(self) -> Enrolment:
        """The node's current enrolment."""
        return self._own.enrolment

    @property
    def attester(self) -> NodeAttester:
        """Signs the content store's provenance statements with this node's key."""
        return NodeAttester(self._pair, self._enrolment, self._issuers, self._former, self._realm, self._distrust)

    @property
    def overhead(self) -> int:
        """The maximum number of bytes that signing adds to a frame."""
        return OVERHEAD + 2

    # -- lifecycle -----------------------------------------------------------------------------------------------------

    def begin(self, transport: Transport, *, realm: str, node: str, clock_us: Callable[[], int]) -> None:
        """Start the guard with its node.

        Raises `ConfigurationError` if the identity belongs to another node.
        """
        own = self._own.enrolment
        if (realm, node) != (self._realm, own.node):
            raise ConfigurationError(
                f"the identity is for node {own.node!r} in realm {self._realm!r}, not for {node!r} in {realm!r}: "
                f"write Node(realm={self._realm!r}, name={own.node!r}, ...)"
            )
        if self._clock is None:
            self._now_us = clock_us
        boot_us = self._now_us()
        self.end()
        self._restart(boot_us)
        writer = f"{node}:{boot_us:x}:{self._begun}"
        is_worker = any(worker_number(each.name) for each in list(nodes) if node_of(each.name) == node)
        self._positions = ClaimStore(
            transport, realm, node=node, writer=writer, replicas=self._replicas, shares_name=is_worker
        )

    async def aclose(self) -> None:
        """Store the pending claims. A graceful stop calls this before `end`."""
        if self._positions is not None:
            await self._positions.flush()

    def end(self) -> None:
        """Stop the guard after its node. A second call does nothing."""
        if self._positions is not None:
            self._positions.close()

    def vouch(self, name: str) -> None:
        """Raise `Unauthorized` if the node may not currently send as `name`."""
        own = self._own
        if not own.speaks_as(name):
            names = ", ".join(own.enrolment.names) or "no agents"
            raise Unauthorized(
                f"node {own.enrolment.node!r} may not send messages as {name!r}: it is enrolled for {names}. "
                "Enroll it for this name too."
            )
        now_us = self._now_us()
        if not own.holds_at(now_us):
            node, early_s = own.enrolment.node, own.enrolment.issued_s - now_us / 1e6
            if early_s > 0:
                when = f"{early_s:.0f} s later than this machine's clock shows"
                raise Unauthorized(f"node {node!r}: it was enrolled {when}: set the clock")
            raise Unauthorized(f"node {node!r}: its own enrolment has expired. Run agentbus identity enroll again.")

    def _restart(self, boot_us: int) -> None:
        self._begun += 1
        self._boot_us = boot_us
        self._replays = ReplayDetector(boot_us, capacity=self._capacity)
        self._numbers: OrderedDict[tuple[str, int, str], int] = OrderedDict()
        self._floor = 0
        self._inbox: str | None = None
        self._positions: ClaimStore | None = None

    def _believed(self, pair: KeyPair, signed: bytes, issuers: Issuers) -> tuple[KeyPair, bytes, VerifiedEnrolment]:
        """Verify this node's own enrolment as other nodes would."""
        enrolment = verified_enrolment(signed, issuers, self._realm, _valid_s(signed))
        if enrolment.key != pair.key:
            raise Unauthorized(f"node {enrolment.node!r}: its enrolment is for another key")
        return pair, signed, VerifiedEnrolment(enrolment)

    # -- outgoing frames -----------------------------------------------------------------------------------------------

    def seal(self, body: bytes, *, subject: str, reply: str, source: str, epoch: int, durable: bool) -> bytes:
        """See `FrameGuard.seal`."""
        self.vouch(source)
        issued_us = self._now_us()
        number, begins = self._next(source, epoch, subject)
        expires_us = issued_us + (self._durable_us if durable else self._window_us)
        header = Header(source, epoch, number, issued_us, expires_us, durable, begins, self._enrolment)
        head = packed(header)
        self.counters.sealed += 1
        return b"".join((self._pair.sign(signable(subject, reply, head, body)), head, body))

    def seal_all(self, frames: Sequence[tuple[bytes, str, str]], *, epoch: int) -> list[bytes]:
        """Like `seal`, but durable `frames` (tuples of body, subject and sender) share a signature.

        See `SignatureSharing.seal_all`.
        """
        # Up to 64 durable events of one loop iteration share a signature and an
        # acknowledgement. A single event does not wait for others. Each event carries a Merkle proof of at most 193
        # bytes, so it can be verified alone, even as a dead letter. If another node writes to the stream at the same
        # moment, the sender falls back to one acknowledgement for each event for up to about a minute, but still shares
        # the signatures.
        if len(frames) > MAX_LEAVES:
            parts = (frames[start : start + MAX_LEAVES] for start in range(0, len(frames), MAX_LEAVES))
            return [sealed for part in parts for sealed in self.seal_all(part, epoch=epoch)]
        if len(frames) == 1:
            body, subject, source = frames[0]
            return [self.seal(body, subject=subject, reply="", source=source, epoch=epoch, durable=True)]
        for source in {source for _, _, source in frames}:
            self.vouch(source)
        issued_us, enrolment = self._now_us(), self._enrolment
        expires_us = issued_us + self._durable_us
        heads: list[bytes] = []
        for (subject, source), run in groupby(frames, itemgetter(1, 2)):
            count = len(list(run))
            first, begins = self._next(source, epoch, subject, count)
            header = Header(source, epoch, first, issued_us, expires_us, True, False, enrolment)
            heads += shared_heads(header, range(first, first + count))
            if begins:
                heads[-count] = packed(header._replace(begins=True), shared=True)
        leaves = [frame_hash(subject, "", head, body) for head, (body, subject, _) in zip(heads, frames, strict=True)]
        root, proofs = merkle_tree(leaves)
        signature = self._pair.sign(ROOT_DOMAIN + root)
        self.counters.sealed += len(frames)
        return [
            b"".join((signature, head, packed_proof(proof), frame[0]))
            for head, proof, frame in zip(heads, proofs, frames, strict=True)
        ]

    def _next(self, source: str, epoch: int, subject: str, count: int = 1) -> tuple[int, bool]:
        """Take the next `count` frame numbers of a stream. Return the first, and whether the stream was evicted."""
        numbers, stream = self._numbers, (source, epoch, subject)
        last = numbers.get(stream)
        if last is None:
            if len(numbers) >= STREAMS:
                self._floor = max(self._floor, numbers.popitem(last=False)[1])
            numbers[stream] = self._floor + count
            return self._floor + 1, self._floor > 0
        numbers[stream] = last + count
        numbers.move_to_end(stream)
        return last + 1, False

    # -- incoming frames -----------------------------------------------------------------------------------------------

    def _open_stored(self, sealed: bytes, subject: str, stored_s: float) -> tuple[bytes, Opened]:
        """Like `open`, for a durable frame whose age counts only up to the Unix time at which it was stored."""
        self._latest_us = stored_s * MICRO
        try:
            return self.open(sealed, subject=subject, reply="", ear="", durable=True)
        finally:
            self._latest_us = inf

    def open(self, sealed: bytes, *, subject: str, reply: str, ear: str, durable: bool) -> tuple[bytes, Opened]:
        """See `FrameGuard.open`."""
        counters = self.counters

        # Step 1: check the header, unless the previous frame had the same one. The header is not authenticated until
        # step 4, so its faults do not count against the sender that it names.
        checked = self._checked
        if checked is None or not (durable and checked.covers(sealed, self._now_us(), self._latest_us)):
            checked = self._checked = self._check(sealed, durable=durable)
        header, known, end = checked.header, checked.known, checked.end
        source, epoch, issued_us, enrolment = header.source, header.epoch, header.issued_us, known.enrolment
        key = enrolment.key

        # Step 2: read what belongs to this frame alone.
        try:
            number, proof, start = own_fields(sealed, end)
        except Unauthorized:
            counters.forged += 1
            raise

        # Step 3: drop frames of graylisted senders before the expensive check, so that a flood costs little. A few live
        # frames are sampled, to detect the end of the flood.
        watcher = self.watcher
        ignored = watcher is not None and watcher.ignores(key)
        if ignored:
            counters.ignored += 1
            if durable or not self._isolated.due(key, self._now_us()):
                raise NotYetTrusted(f"a frame in the name of {source!r}: its key is graylisted")

        # Step 4: verify the signature.
        signature, body = sealed[:SIGNATURE_BYTES], sealed[start:]
        try:
            hashed = frame_hash(subject, reply, sealed[SIGNATURE_BYTES:end], body)
        except Unauthorized:
            counters.forged += 1
            raise
        if not (
            self._roots.verified(key, signature, hashed, proof) if proof else verified(key, DOMAIN + hashed, signature)
        ):
            raise self._forged(key, subject, source, ignored=ignored)

        # Step 5: the reply must go to the signer's own inbox. From here on, every fault counts against the signer.
        if reply and not reply.startswith(known.inbox):
            counters.strangers += 1
            if watcher is not None:
                watcher.saw(key, INVALID)
            raise Unauthorized(f"{source!r} asks for a reply to {reply[:80]!r}, which is not in its own inbox")

        # Step 6: check for a replay. This comes last because it marks the frame's number as received, and a refused
        # frame must not block the genuine frame with that number. `claim` makes this check for durable frames.
        if durable:
            skipped, late = 0, False
        else:
            topic = subject if len(subject) <= SHORT else sha256(subject.encode()).hexdigest()
            slack_us = self._skew_us if issued_us < self._boot_us and self._is_for_this_run(subject) else 0
            verdict = self._replays.judge(
                key, (ear, epoch, source, topic), number, issued_us, begins=header.begins, slack_us=slack_us
            )
            if verdict.refusal:
                counters.replayed += 1
                raise _replay_error(verdict, source, subject)
            counters.skipped += verdict.skipped
            counters.late += verdict.late
            _, skipped, late = verdict
        since_last_sample = None
        if ignored:
            since_last_sample = self._isolated.since((key, epoch, source, subject), number, issued_us)
        else:
            counters.opened += 1
        facts = (
            source,
            epoch,
            number,
            skipped,
            late,
            key,
            checked.speaks_as,
            issued_us,
            enrolment.role,
            since_last_sample,
            enrolment.node,
        )
        return body, new_tuple(Opened, facts)

    def _set_inbox(self, inbox: str) -> None:
        """Record the subject on which only this run of the node receives replies. The bus calls this after `begin`."""
        self._inbox = inbox

    def _is_for_this_run(self, subject: str) -> bool:
        return self._inbox is not None and (subject == self._inbox or subject.startswith(f"{self._inbox}_"))

    def _check(self, sealed: bytes, *, durable: bool) -> CheckedHeader:
        """Parse a header, and make the cheap checks. Raises `Unauthorized`."""
        try:
            header, _ = parsed(sealed)
            if header.durable != durable:
                raise Unauthorized("a live frame arrived as a durable event, or a durable frame arrived as a live one")
        except Unauthorized:
            self.counters.forged += 1
            raise
        timely_us = self._in_time(header)
        return CheckedHeader(sealed, header, self._speaker(header), timely_us)

    def _forged(self, key: bytes, subject: str, source: str, *, ignored: bool) -> Unauthorized:
        """Count a frame whose signature does not match the key that it names, and return the error."""
        self.counters.forged += 1
        if self.watcher is not None:
            self.watcher.saw(key, FORGED)
        if ignored:
            self._isolated.forged(key)
        return Unauthorized(
            f"a frame on {subject!r} in the name of {source!r} was not signed by it, or has been altered"
        )

    def _in_time(self, header: Header) -> tuple[int, int]:
        """Return the earliest and the latest time at which a frame may arrive. Raises `Unauthorized` at other times."""
        now_us, issued_us = self._now_us(), header.issued_us
        good_us = self._durable_us if header.durable else self._window_us
        earliest_us, latest_us = issued_us - self._skew_us, min(header.expires_us, issued_us + good_us) + self._skew_us
        late_us = 0 if self._ignores_age else min(now_us, self._latest_us) - latest_us
        early_us = earliest_us - now_us
        is_telling = early_us > 0 or now_us > latest_us or not header.durable  # This node's clock may be wrong.
        if self._on_frame_age and is_telling and header.enrolment != self._enrolment:
            self._on_frame_age(header.enrolment, (now_us - issued_us) / MICRO)
        if late_us > 0 or early_us > 0:
            self.counters.stale += 1
            apart = f"{late_us / MICRO:.3f} s too late" if late_us > 0 else f"{early_us / MICRO:.3f} s too early"
            raise _untimely(header, apart, late=late_us > 0)
        return earliest_us, latest_us

    def _speaker(self, header: Header) -> VerifiedEnrolment:
        """Return the frame's enrolment. Raises `Unauthorized` if it is invalid, or does not allow the sender's name.

        A durable frame is checked at its time of issue, because it may be read long after the enrolment has expired.
        """
        when_us = header.issued_us if header.durable else self._now_us()
        known = self._known.get(header.enrolment)
        try:
            if known is None:
                known = self._verified(header, when_us)
                # Each renewal of a peer leaves an entry behind.
                for expired in [signed for signed, each in self._known.items() if each.to_us < when_us]:
                    del self._known[expired]
                if len(self._known) >= KNOWN:
                    self._known.popitem(last=False)
                self._known[header.enrolment] = known
            node = known.enrolment.node
            if known.enrolment.key in self._distrust.revoked:
                self._distrust.check(known.enrolment, when_us / MICRO if header.durable else inf)
            if known.until_us is not None and not header.durable:
                raise Unauthorized(f"node {node!r}: its enrolment is by an issuer that was replaced")
            if not known.holds_at(when_us):
                raise Unauthorized(f"node {node!r}: its enrolment has expired. The node must renew it.")
            if not known.speaks_as(header.source):
                raise Unauthorized(f"node {node!r} may not send messages as {header.source!r}")
        except Unauthorized:
            self.counters.strangers += 1
            raise
        return known

    def _verified(self, header: Header, when_us: int) -> VerifiedEnrolment:
        """Verify an enrolment that is not in the cache. Raises `Unauthorized`."""
        issuers: Issuers = self._issuers
        # A durable frame may have been signed when the realm had other issuers.
        if header.durable and self._former:
            before = {key: role for key, (role, until_s) in self._former.items() if when_us < until_s * MICRO}
            issuers = {**before, **issuers}
        try:
            enrolment = verified_enrolment(header.enrolment, issuers, self._realm, when_us / MICRO)
        except NotYetTrusted:
            claimed = decode_enrolment(header.enrolment[SIGNATURE_BYTES:])
            self._distrust.check(claimed, when_us / MICRO)
            # An enrolment that is older than this node's list of issuers cannot come from a new issuer. Both dates are
            # needed, because an enroller may lag behind the operator, and a statement's date may run slightly ahead.
            known_s = min(self._own.enrolment.issued_s, self._distrust.as_of_s)
            if claimed.issuer not in self._former and claimed.issued_s >= known_s:
                raise
            remedy = "The node must renew its identity or enroll again."
            if header.durable:
                remedy = "If the event is genuine, deliver it with agentbus dead retry --accept."
            raise Unauthorized(
                f"node {claimed.node!r}: its enrolment is not by the issuer of role {claimed.role!r}, but by a key "
                f"that was replaced or never trusted. {remedy}"
            ) from None
        replaced = enrolment.issuer not in self._issuers
        return VerifiedEnrolment(enrolment, self._former[enrolment.issuer][1] * MICRO if replaced else None)

    # -- durable frames --------------------------------------------------------------------------------------------

    def claim(self, consumer: str, opened: Opened, job: Job, then: Callable[[Job, AgentBusError | None], None]) -> None:
        """See `FrameGuard.claim`."""
        # The claim precedes the handler, because two nodes of one consumer could otherwise each handle a copy. Events
        # with the same sender and subject share one write, which covers everything that has arrived since the previous
        # write.
        assert self._positions is not None
        self._positions.judge(consumer, PendingClaim(self._positions, self.counters, consumer, opened, job, then))


def distrust_of(guard: object) -> Distrust:
    """Return the keys that a node's guard refuses. A node may have no guard, or a guard of another class."""
    return guard._distrust if isinstance(guard, Guard) else Distrust()  # pyright: ignore[reportPrivateUsage]


def _untimely(header: Header, apart: str, *, late: bool) -> Unauthorized:
    """Return the error for a frame that is refused because of its timestamp."""
    problem = f"a frame in the name of {header.source!r} came {apart}."
    text = f"{problem} Check the clocks of both nodes."
    if not header.durable:
        delayed = f"{text} If the clocks are correct, a paused node or a slow connection has delayed the frame."
        return Unauthorized(delayed) if late else NotYetTrusted(text)
    if late:
        return ExpiredFrame(
            f"{problem} The sender's clock was behind, or the event was stored long after it was signed, as by a site "
            "that was offline. It could be a replay. If it is not, deliver it with agentbus dead retry --accept."
        )
    # The event cannot be accepted early, because it would then stay valid for longer than its replay record is stored.
    node = decode_enrolment(header.enrolment[SIGNATURE_BYTES:]).node
    return NotYetTrusted(
        f"{problem} The clock of node {node!r} was ahead when it signed the event, or the receiver's clock is behind. "
        "Correct the wrong clock. The event waits until its timestamp is reached, for up to a day. If it blocks an "
        "entity's key, `agentbus entity skip` makes it a dead letter."
    )


def _microseconds(clock: Callable[[], float]) -> Callable[[], int]:
    return lambda: int(clock() * MICRO)


def _valid_s(signed: bytes) -> float:
    """Return a time at which the unverified enrolment claims to be valid."""
    return float(decode_enrolment(signed[SIGNATURE_BYTES:]).issued_s)


def _replay_error(verdict: ReplayVerdict, source: str, subject: str) -> Unauthorized:
    text = f"a frame of {source!r} on {subject!r} is a replay: {verdict.refusal}"
    is_event = subject.partition(".")[2].startswith("ev.")
    return EventBeforeStart(text) if is_event and verdict is BEFORE_BOOT else Unauthorized(text)
