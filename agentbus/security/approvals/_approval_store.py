"""Keeps calls that may be asked about again after a restart in the realm's storage, with what people have answered.

They are in the bucket that each realm has for its agents' states, below the desks' common name, so that a desk on
another node finds them, too. What they say is not trusted: each answer has its signature.
"""

from __future__ import annotations

import asyncio
from hashlib import sha256

from ...agents._context import Context
from ...errors import AgentBusError, Conflict, said
from ...storage import Bucket
from ...transports._stream_specs import default
from ._codec import KeptCall, decode_kept

BUCKET = "checkpoints"
BUCKET_BYTES = default(256 << 20)
PLACE = "calls"
"""The token between the desk's name and the call's digest."""
TIMEOUT_S = 5.0


class Shelf:
    """The kept calls of one desk.

    Args:
        ctx: the desk's.
        keep_s: seconds after which a call is forgotten.

    Attributes:
        places: the keys of the calls that wait at the desk now, by their number.
        lock: held while a kept call is asked about or decided.
    """

    def __init__(self, ctx: Context, keep_s: float) -> None:
        self.places: dict[str, str] = {}
        self.lock = asyncio.Lock()
        self._ctx = ctx
        self._keep_s = int(keep_s)
        self._taken: set[str] = set()
        self._bucket: Bucket | None = None

    def reserve(self, call: str) -> str:
        """A key for a call. Of equal calls that wait at the same time, each has its own, until `release`."""
        digest, number = sha256(call.encode("utf-8", "replace")).hexdigest()[:40], 0
        while (place := f"{self._ctx.me}.{PLACE}.{digest}.{number}") in self._taken:
            number += 1
        self._taken.add(place)
        return place

    def release(self, place: str) -> None:
        """Its requester waits no longer."""
        self._taken.discard(place)

    async def find(self, place: str) -> tuple[KeptCall, int] | None:
        """What is kept under a key, and its revision."""
        try:
            entry = await (await self._opened()).get(place)
        except AgentBusError as error:
            self._warn(error)
            return None
        kept = decode_kept(entry.value) if entry is not None else None
        return (kept, entry.revision) if entry is not None and kept is not None else None

    async def take(self, place: str, revision: int) -> bool:
        """Removes a call, and returns whether it was still there: of several who take it, one gets True."""
        try:
            await (await self._opened()).delete(place, revision=revision)
        except Conflict:
            return False
        except AgentBusError as error:
            self._warn(error)
            return False
        return True

    async def keep(self, place: str, kept: KeptCall) -> None:
        """Writes a call. Raises `StorageFailed`, `StorageFull`, `Unauthorized`."""
        await (await self._opened()).put(place, kept.SerializeToString(), ttl_s=self._keep_s)

    async def try_to_keep(self, place: str, kept: KeptCall) -> bool:
        """Writes a call, if the storage lets it: else it is forgotten when its desk stops."""
        try:
            await self.keep(place, kept)
        except AgentBusError as error:
            self._warn(error)
            return False
        return True

    async def remove(self, place: str) -> None:
        """Forgets a call. Raises as `keep`."""
        await (await self._opened()).delete(place)

    async def claim(self, place: str, kept: KeptCall, revision: int) -> bool:
        """Writes a call that another desk has kept, and returns whether nobody did so before. Raises as `keep`."""
        try:
            await (await self._opened()).update(place, kept.SerializeToString(), revision=revision, ttl_s=self._keep_s)
        except Conflict:
            return False
        return True

    async def all(self) -> list[tuple[str, KeptCall, int]]:
        """All kept calls, of other nodes too, and their revisions. Raises `StorageFailed` where the realm has kept
        nothing yet."""
        bucket = Bucket(self._ctx.transport, f"{self._ctx.realm}_{BUCKET}", timeout_s=TIMEOUT_S, new_id=str)
        entries = await bucket.entries(f"{self._ctx.me}.{PLACE}.>")
        return [
            (entry.key, kept, entry.revision) for entry in entries if (kept := decode_kept(entry.value)) is not None
        ]

    async def _opened(self) -> Bucket:
        if self._bucket is None:
            ctx = self._ctx
            self._bucket = await Bucket.open(
                ctx.transport, BUCKET, realm=ctx.realm, max_bytes=BUCKET_BYTES, timeout_s=TIMEOUT_S
            )
        return self._bucket

    def _warn(self, error: AgentBusError) -> None:
        self._ctx.log.warning(
            "the storage does not keep a question: it is forgotten if this node stops",
            error=f"{type(error).__name__}: {said(error)}",
        )
