"""Reads, writes and watches the stored calls of all `Approvals` agents with one name."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from hashlib import sha256
from typing import NamedTuple

from ..._support._storage_defaults import default
from ..._turns._end_notices import END_NOTICES, end_notice_key
from ..._turns._failed_turns import read_failed
from ..._turns._journal_writer import key_of
from ...agents._handler_context import Context
from ...errors import AgentBusError, Conflict, error_text
from ...messaging._sites._site_placement import site_of
from ...storage import Bucket, Delete, Entry
from ...storage._key_follower import BucketKeyFollower
from ...storage._key_value_bucket import UnconfirmedBucket
from ...storage._store_access import get_confirmed
from ...transports._domains import storage_timeout_s
from ...users import UserClaim
from ._codec import KeptCall, decode_kept

BUCKET = "checkpoints"
BUCKET_BYTES = default(256 << 20)
PLACE = "calls"
"""The token between the agent's name and the call's digest in a key."""
MARKER_S = 7 * 86400
"""The TTL of a deletion marker."""
STRAY_S = 3600.0
"""Seconds between two searches for the calls of turns that are gone."""


class KnownCall(NamedTuple):
    """A stored call as the watch has reported it.

    Attributes:
        notice: The storage key of the end notice of its durable turn, if any.
        identity: The idempotency key and the tool of a durable turn's call.
    """

    value: bytes
    revision: int
    id: str
    node: str
    asked_us: int
    until_us: int
    decided: bool
    notice: str
    identity: tuple[str, str]

    def is_open(self, clock_s: float) -> bool:
        """Return whether people may still have to answer the call."""
        return not self.decided and self.until_us > clock_s * 1e6


class ApprovalStore:
    """Stores pending calls and their answers, so that they survive a restart.

    The calls are in the realm's checkpoint bucket, under the name that all `Approvals` agents share, so that an agent
    on another node also finds them. Stored data is not trusted, and each answer keeps its signature.

    Args:
        ctx: The context of the `Approvals` agent.
        keep_s: Seconds after which a stored call expires.

    Attributes:
        places: The storage keys of the currently pending calls, by call id.
        known: The stored calls of all nodes, by storage key. It can lag behind the storage.
        calls, end_notices: Watch the stored calls, and the ends of their turns.
        lock: Held while a stored call is submitted or decided.
    """

    def __init__(self, ctx: Context, keep_s: float) -> None:
        self.places: dict[str, str] = {}
        self.known: dict[str, KnownCall] = {}
        self.calls = BucketKeyFollower(ctx.transport, ctx.realm, BUCKET, f"{ctx.me}.{PLACE}.>")
        self.end_notices = BucketKeyFollower(ctx.transport, ctx.realm, BUCKET, END_NOTICES)
        self.lock = asyncio.Lock()
        self._ctx = ctx
        self._keep_s = int(keep_s)
        self._searched_s = ctx.now()
        self._taken: set[str] = set()
        self._bucket: Bucket | None = None

    def note(self, entry: Entry) -> KnownCall | None:
        """Update `known`, and return the entry that this replaces."""
        before = self.known.pop(entry.key, None)
        if not entry.deleted and (kept := decode_kept(entry.value)) is not None:
            notice = end_notice_key(kept.turn.agent, kept.turn.event) if kept.turn.key else ""
            self.known[entry.key] = KnownCall(
                entry.value,
                entry.revision,
                kept.call.id,
                kept.node,
                kept.asked_us,
                kept.until_us,
                kept.decided,
                notice,
                (kept.turn.key, kept.call.behavior),
            )
        return before

    def outdated(self) -> list[str]:
        """Return the keys in `known` that are of no further use. The watch does not report expiries."""
        now_us = self._ctx.clock() * 1e6
        return [key for key, call in self.known.items() if not call.notice and now_us > call.until_us]

    async def remove_stray_calls(self) -> None:
        """Delete the calls of turns that have neither a journal nor an entry in the list of failed turns.

        The calls of a turn never expire. A dismissal has no end notice, and a notice can expire while no desk runs.
        """
        if self._ctx.now() < self._searched_s + STRAY_S:
            return
        self._searched_s = self._ctx.now()
        for place, call in list(self.known.items()):
            if call.notice and self._ctx.clock() - call.asked_us / 1e6 > STRAY_S:
                with suppress(AgentBusError):  # The next search tries again.
                    turn = KeptCall.FromString(call.value).turn
                    bucket = await self.opened()
                    journal = await get_confirmed(bucket, f"{key_of(turn.agent, turn.id)}.0")
                    if journal is None and await read_failed(bucket, turn.agent, turn.id) is None:
                        await self.remove(place, call.revision)

    def prefix(self, call: str, user: UserClaim) -> str:
        """Return the start of the storage keys of all calls that look alike. A number follows it."""
        if user.verified:  # The stored keys of other calls contain no user, and must not change.
            call = ascii((call, user.issuer, user.subject))
        return f"{self._ctx.me}.{PLACE}.{sha256(call.encode('utf-8', 'replace')).hexdigest()[:40]}"

    def reserve(self, call: str, user: UserClaim) -> str:
        """Reserve a storage key for a call until `release`. Equal calls that are pending together get different
        keys."""
        prefix = self.prefix(call, user)
        number = 0
        while (place := f"{prefix}.{number}") in self._taken or (place in self.known and self.known[place].notice):
            number += 1
        self._taken.add(place)
        return place

    def release(self, place: str) -> None:
        """Release the key of a call whose requester has stopped waiting."""
        self._taken.discard(place)

    async def find(self, place: str) -> tuple[KeptCall, int] | None:
        """Return the call that is stored under a key, with its revision."""
        try:
            entry = await get_confirmed(await self.opened(), place)
        except AgentBusError as error:
            self._warn(error)
            return None
        kept = decode_kept(entry.value) if entry is not None else None
        return (kept, entry.revision) if entry is not None and kept is not None else None

    async def has(self, place: str) -> bool:
        """Return whether a call is stored under a key. Raises the same errors as `keep`."""
        return await get_confirmed(await self.opened(), place) is not None

    async def take(self, place: str, revision: int) -> bool:
        """Remove a call, and return whether it was still stored. Only one of several competing callers gets True."""
        try:
            await self.remove(place, revision)
        except Conflict:
            return False
        except AgentBusError as error:
            self._warn(error)
            return False
        return True

    async def keep(self, place: str, kept: KeptCall) -> None:
        """Store a call. Raises `StorageFailed`, `StorageFull` or `Unauthorized`."""
        await (await self.opened()).put(place, kept.SerializeToString(), ttl_s=self._ttl_s(kept))

    async def try_to_keep(self, place: str, kept: KeptCall) -> bool:
        """Store a call, and return whether that succeeded. A call that is not stored is lost when the agent stops."""
        try:
            await self.keep(place, kept)
        except AgentBusError as error:
            self._warn(error)
            return False
        return True

    async def remove(self, place: str, revision: int | None = None) -> None:
        """Delete a call. Raises the same errors as `keep`."""
        # The marker outlasts a stored answer, which a killed server could otherwise restore.
        await (await self.opened()).commit([Delete(place, revision, ttl_s=max(MARKER_S, self._keep_s))])

    async def claim(self, place: str, kept: KeptCall, revision: int) -> bool:
        """Take over a call that another node has stored, and return whether this node was first. Raises as `keep`."""
        try:
            await (await self.opened()).update(place, kept.SerializeToString(), revision, ttl_s=self._ttl_s(kept))
        except Conflict:
            return False
        return True

    async def all(self) -> list[tuple[str, KeptCall, int]]:
        """Return the stored calls of all nodes, with their revisions. Raises `StorageFailed` if the bucket is
        missing."""
        transport = self._ctx.transport
        bucket = UnconfirmedBucket(
            transport, f"{self._ctx.realm}_{BUCKET}", timeout_s=storage_timeout_s(transport), new_id=str
        )
        entries = await bucket.entries(f"{self._ctx.me}.{PLACE}.>")
        return [
            (entry.key, kept, entry.revision) for entry in entries if (kept := decode_kept(entry.value)) is not None
        ]

    def _ttl_s(self, kept: KeptCall) -> int | None:
        if kept.turn.key:
            return None
        return self._keep_s if kept.answers else max(self._keep_s, int(kept.until_us / 1e6 - self._ctx.clock()))

    async def opened(self) -> Bucket:
        """Return the bucket, which is created on first use."""
        if self._bucket is None:
            ctx = self._ctx
            self._bucket = await UnconfirmedBucket.open(
                ctx.transport,
                BUCKET,
                realm=ctx.realm,
                max_bytes=BUCKET_BYTES,
                site=site_of(ctx.transport),
            )
            self.calls.retry_now()
            self.end_notices.retry_now()
        return self._bucket

    def _warn(self, error: AgentBusError) -> None:
        self._ctx.log.warning(
            "cannot store a pending approval; it will be lost if this node stops",
            error=f"{type(error).__name__}: {error_text(error)}",
        )
