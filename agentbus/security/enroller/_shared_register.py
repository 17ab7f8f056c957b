"""The register of members, which any number of enrollers share in a stream.

An enroller reads the new records, decides, and writes one record by compare-and-set. After a conflict, it decides
again. Without a quorum, the enroller admits no new nodes, but still renews a node's current key, because otherwise a
storage outage would stop live messaging too. The enroller stores those renewals when the quorum has returned.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from ...agents._handler_context import Context
from ...errors import Busy, ConfigurationError, Conflict, NotConnected, Refused, StorageFailed
from .._credentials import write_secret
from .._nkeys import KeyPair, Kind
from ..admission import Challenge
from ..electorate._model import Member
from ..realm._identity_issuer import REENTRY_S, IssuedCredentials
from ..realm._join_token import is_token_proof
from ..realm._jwt import decode, revocations
from ..realm._machine_files import PREVIOUS_KEY
from ..realm._operator_folder import signing_key
from ..realm._record_files import CACHE, LATER_S, RECORDS, file_stamp, read_cache, read_records
from ..realm._register_records import NODE, NodeRecord, assembled, entries_of, records_as_text
from ..realm._register_replica import RegisterReplica
from ..realm._register_stream import RegisterStream
from ..realm._registry_file import RegistryFile
from ..realm._state_file import RealmState, read_state
from ._enrolment_decisions import RealmSnapshot
from ._model import RENEWAL, RESERVATION, ROLE, Request
from ._presence import Presence
from ._shared_voter_sets import SharedVoterSets

QUORUM_S = 2.0
"""Seconds for which a request waits for the storage. A node waits 5 s for the reply."""
POLL_S = 1.0
"""Seconds between two reads of the stream while nothing changes here."""
_OUTAGE = (TimeoutError, StorageFailed, NotConnected)
Decision = Callable[[RegistryFile, list[Member]], IssuedCredentials | Challenge]
"""Decides on a request, and enters the result into the register that it is given. It may be called several times.

The second argument lists the keys that hold names (see `RegistryFile.usable`), including the keys of absent nodes.
"""


def unrevoked(register: RegistryFile, realm: RealmSnapshot) -> list[Member]:
    """Return the members whose enrolments have not been revoked."""
    return [
        each
        for each in register.members
        if not realm.void_for_good(each.key) and not realm.void(each.key, int(each.issued_s))
    ]


class SharedRegister:
    """Stores the register of members, and publishes the voter sets that follow from it.

    Args:
        folder: An enroller's folder, from the realm's folder or from a machine file.
        clock: Returns seconds since 1970.
        quota_s: The longest period of a quota. A record is kept for at least this time.
    """

    def __init__(self, folder: Path, clock: Callable[[], float], quota_s: float = 0.0) -> None:
        self._folder, self._clock, self._remember_s = folder, clock, max(REENTRY_S, quota_s)
        self._stamp = file_stamp(folder / RECORDS)
        self._replica = RegisterReplica(read_state(folder).public.operator, read_records(folder))
        self._replica.merge(read_cache(folder))
        self._stream = RegisterStream(self._replica)
        self._voter_sets = SharedVoterSets(self.state.public.realm)
        self._presence = Presence(self.state.public.realm)
        self._lock = asyncio.Lock()
        self._copy_lock = asyncio.Lock()
        self._snapshot: RealmSnapshot | None = None
        self._cached = self._published = -1
        self._poll_s = 0.0
        self._waiting = 0

    @property
    def state(self) -> RealmState:
        return self._replica.realm.state

    @property
    def voter_set(self) -> bytes:
        """The newest voter set that is known to be stored."""
        return self._voter_sets.newest

    def granter(self) -> bytes:
        """Return the public key that signs the grants of join tokens."""
        return self._replica.granter.key

    def snapshot(self) -> RealmSnapshot:
        """Return the realm's current keys and revocations."""
        if (stamp := file_stamp(self._folder / RECORDS)) != self._stamp:
            with suppress(ConfigurationError):  # The known records stay valid.
                self._replica.merge(read_records(self._folder))
                self._stamp = stamp
        public, jwt = self.state.public, self._replica.realm.account_jwt
        if self._snapshot is None or (self._snapshot.public, self._snapshot.account_jwt) != (public, jwt):
            self._snapshot = RealmSnapshot(public=public, revoked=revocations(decode(jwt)), account_jwt=jwt)
        return self._snapshot

    def signing_key(self, role: str) -> KeyPair:
        """Return the key that issues a role.

        After a rotation, the enrollers sign with their previous key. Nodes learn new keys only from an enroller whom
        they already trust, and all enrollers must agree on the signer of the voter sets.
        """
        if not (self._folder / "roles" / f"{role}.nk").exists():
            raise Refused(
                f"the enrollers of this realm do not issue or renew the role {role!r}. Enroll the identity again with "
                "agentbus identity enroll --realm-dir, and give it a long validity with --valid."
            )
        keys = [signing_key(self._folder, role)]
        if role == ROLE and (self._folder / PREVIOUS_KEY).exists():
            keys.insert(0, KeyPair.load(self._folder / PREVIOUS_KEY, Kind.ACCOUNT))
        for key in keys:
            if key.public in self.state.public.roles.get(role, ()):
                return key
        raise Busy(f"this enroller's key for the role {role!r} has been replaced. Copy its machine file again.")

    async def update(self, ctx: Context, request: Request, decide: Decision) -> IssuedCredentials | Challenge:
        """Make a decision on the current register, store its changes, and return its result."""
        key, result = NODE + request.wish.wanted.node, None
        self._waiting += 1
        try:
            async with asyncio.timeout(QUORUM_S), self._lock:
                while result is None:
                    await self._stream.read(ctx.transport)
                    decided, record = self._decide(request, decide)
                    if record is None:
                        return decided
                    with suppress(Conflict):
                        await self._write(ctx, request.wish.wanted.node, record)
                        result = decided
                if self._waiting == 1:  # One voter set covers a whole burst of requests.
                    await self._publish(ctx)
        except _OUTAGE as error:
            if isinstance(error, Conflict):  # The decision itself has found that the name is taken.
                raise
            if result is None:
                return self._renew_without_quorum(key, request, decide)
        finally:
            self._waiting -= 1
        return result

    def _renew_without_quorum(self, key: str, request: Request, decide: Decision) -> IssuedCredentials | Challenge:
        wanted = request.wish.wanted
        known = self._replica.nodes().get(wanted.node)
        same_key = known is None or known.member is None or known.member.key == wanted.key
        if request.admission != RENEWAL or request.former_signature or not same_key:
            raise Busy(
                "the enroller cannot store a new identity now, because the register is overloaded or has no quorum. If "
                "this persists, check that most servers are running. The first start of a cluster needs all servers."
            )
        result, record = self._decide(request, decide)
        if record is not None:
            self._replica.merge({key: self._replica.next_version(wanted.node, record, self._clock())})
        return result

    def _decide(self, request: Request, decide: Decision) -> tuple[IssuedCredentials | Challenge, NodeRecord | None]:
        """Decide on the known records. Return the result, and the node's changed record unless nothing has changed."""
        self.snapshot()
        wanted, nodes = request.wish.wanted, self._replica.nodes()
        register = assembled(nodes.values())
        absent = {each.member.key for each in nodes.values() if each.absent and each.member is not None}
        absent.discard(wanted.key)
        holders = register.usable(self._clock())
        register.members = tuple(  # Absent nodes keep their names, but do not count towards the limit of members.
            each for each in register.members if each.key not in absent or each.node == wanted.node
        )
        result = decide(register, holders)
        if isinstance(result, Challenge):
            return result, None
        before = nodes.get(wanted.node, NodeRecord(entries=RegistryFile()))
        return result, self._changed(before, entries_of(register, wanted.node), request)

    def _changed(self, before: NodeRecord, entries: RegistryFile, request: Request) -> NodeRecord:
        """Return a node's record after an admission or a renewal."""
        now_s, key = self._clock(), request.wish.wanted.key
        member = next(each for each in entries.members if each.key == key)
        if member.votes_from_s is not None:  # Voter sets are derived for whole seconds.
            member = replace(member, votes_from_s=float(int(member.votes_from_s)))
        former = (*before.entries.former, *before.entries.members)
        entries.members = (member,)
        entries.former = tuple(
            each for each in former if each.key != key and each.last_expiry_s + self._remember_s > now_s
        )
        entries.tokens = {
            own: token for own, token in entries.tokens.items() if token.used_by and token.until_s > now_s
        }
        renewal = request.admission in (RENEWAL, RESERVATION)
        unchanged = before.member.key == key if before.member is not None else renewal
        return NodeRecord(
            entries=entries,
            bound_s=before.bound_s if unchanged else max(now_s, before.bound_s + LATER_S),
            keep_s=max(before.keep_s, member.until_s + self._remember_s, member.last_expiry_s),
            # The hub cannot find out whether a node at a site runs while the uplink is down.
            joined=not request.wish.site and (before.joined if renewal else is_token_proof(request.proofs.join)),
        )

    async def _write(self, ctx: Context, node: str, record: NodeRecord) -> None:
        now_s = self._clock()
        body = self._replica.next_version(node, record, now_s)
        await self._stream.write(ctx.transport, NODE + node, body, record.keep_s - now_s)

    async def refresh(self, ctx: Context) -> None:
        """Publish a voter set if something has changed or is due. Raises `AgentBusError`."""
        self.snapshot()
        loop_s = asyncio.get_running_loop().time()
        if self._replica.changes == self._published and loop_s < self._poll_s:
            return
        try:
            # The lock is released regularly, so that a long first read does not delay the requests by more.
            async with self._lock, asyncio.timeout(QUORUM_S):
                with suppress(Conflict):  # The next call tries again.
                    await self._stream.read(ctx.transport)
                    self._replica.rewrite_completed()
                    await self._stream.write_missing(ctx.transport, self._clock())
                    await self._publish(ctx)
                    self._poll_s = loop_s + POLL_S
        except TimeoutError:
            raise StorageFailed(f"the register has not answered within {QUORUM_S:g} s") from None

    async def _publish(self, ctx: Context) -> None:
        """Store the next voter set, if the members have changed."""
        # Read the last set before the register. Otherwise the new set could be derived from older records than that
        # set.
        await self._voter_sets.read(ctx.transport, self.state.public)
        await self._stream.read(ctx.transport)
        changes, present = self._replica.changes, (each for each in self._replica.nodes().values() if not each.absent)
        members = unrevoked(assembled(present), self.snapshot())
        if await self._voter_sets.write(ctx.transport, self.signing_key(ROLE), members, self._clock()):
            self._published = changes

    def save_copy(self) -> None:
        """Save the register in the folder, for a start without a quorum and for the operator's commands."""
        self._write_copy(records_as_text(self._replica.records))

    def _write_copy(self, text: str) -> None:
        with suppress(ConfigurationError):  # The folder may be read-only.
            write_secret(self._folder / CACHE, text)

    async def save_changes(self) -> None:
        """Return once the folder's copy has all changes so far. Concurrent callers share a write."""
        async with self._copy_lock:
            if self._cached != (changes := self._replica.changes):
                await asyncio.to_thread(self._write_copy, records_as_text(self._replica.records))
                self._cached = changes

    async def repair(self, ctx: Context) -> None:
        """Save the copy of the register, and find the nodes that have left or returned."""
        await self.save_changes()
        joined = {node: each for node, each in self._replica.nodes().items() if each.joined and self._is_valid(each)}
        with suppress(*_OUTAGE):
            await self._mark(ctx, joined, await self._presence.check(ctx.transport, joined))

    def _is_valid(self, record: NodeRecord) -> bool:
        return record.member is not None and record.member.until_s > self._clock()

    async def _mark(self, ctx: Context, checked: Mapping[str, NodeRecord], absent: Mapping[str, bool]) -> None:
        """Store which nodes have become absent or have returned, unless their records have changed meanwhile."""
        for node in [node for node in absent if absent[node] != checked[node].absent]:
            async with self._lock, asyncio.timeout(QUORUM_S):
                await self._stream.read(ctx.transport)
                if self._replica.nodes().get(node) == checked[node]:
                    await self._write(ctx, node, replace(checked[node], absent=absent[node]))
                    ctx.log.info("a node has left the voter set" if absent[node] else "a node has returned", peer=node)
