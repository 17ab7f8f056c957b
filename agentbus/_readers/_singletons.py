"""Read the leases and the checkpoints of a realm's singletons. The key of a lease stays listed after its release."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime
from math import inf
from time import monotonic, time

from ..errors import CheckpointInvalid
from ..runtime._singletons._stream_position import StreamPosition
from ..storage.checkpoints._codec import Head, read_head
from ..storage.leases._codec import decode
from ..storage.leases._leader_election import BUCKET, CONFIG
from ..transports.nats._api_calls import ApiConnection, call_jetstream

SEARCH_S = 60.0
"""Seconds between two searches through all buckets for the checkpoints of a singleton that seems to have none."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SingletonStatus:
    """A singleton that has run at some time.

    Attributes:
        node: The node that renews the lease, or an empty string if the lease is released or stale.
        revision: The revision of the lease.
        renewed_s: When the lease was last written, by the local clock.
        positions: The position of each of its consumers, from its newest checkpoint.
        saved_s: When that checkpoint was saved, by the local clock, or None if there is none.
    """

    name: str
    node: str
    revision: int
    renewed_s: float
    positions: Mapping[str, StreamPosition]
    saved_s: float | None


class Singletons:
    """Reads the singletons of one realm repeatedly."""

    def __init__(self, link: ApiConnection, realm: str, timeout_s: float) -> None:
        self._link, self._timeout_s, self._leases = link, timeout_s, f"{realm}_{BUCKET}"
        self._searched: dict[str, tuple[str, float]] = {}  # the bucket that a search has found, and the search's time

    async def read(self, streams: Sequence[str]) -> list[SingletonStatus]:
        """`streams` are the names of the realm's streams. Raises `StorageFailed`, `Unauthorized` or `NotConnected`."""
        buckets = [name.removeprefix("KV_") for name in streams if name.startswith("KV_")]
        if self._leases not in buckets:
            return []
        request = {"subjects_filter": f"$KV.{self._leases}.*.lease"}
        info = await call_jetstream(self._link, f"STREAM.INFO.KV_{self._leases}", request, self._timeout_s)
        clock_offset_s = time() - datetime.fromisoformat(info["ts"]).timestamp()
        names = sorted(subject.split(".")[2] for subject in info["state"].get("subjects") or ())
        self._searched = {name: self._searched[name] for name in names if name in self._searched}
        found = await asyncio.gather(*(self._read(name, buckets, clock_offset_s) for name in names))
        return [each for each in found if each is not None]

    async def _read(self, name: str, buckets: Sequence[str], clock_offset_s: float) -> SingletonStatus | None:
        subject = f"$KV.{self._leases}.{name}.lease"
        lease = await self._link.transport.last(f"KV_{self._leases}", subject, timeout_s=self._timeout_s)
        if lease is None:
            return None
        holder = decode(lease.body).holder
        if lease.body and not holder.name.endswith(f"/{name}"):  # the lease of another kind of leader
            return None
        renewed_s = lease.time_s + clock_offset_s
        head, saved_s = await self._checkpoint(name, buckets) or (None, 0.0)
        return SingletonStatus(
            name=name,
            node=holder.node if time() - renewed_s < CONFIG.stale_s else "",
            revision=lease.sequence,
            renewed_s=renewed_s,
            positions=head.progress.positions if head and head.progress else {},
            saved_s=saved_s + clock_offset_s if head else None,
        )

    async def _checkpoint(self, name: str, buckets: Sequence[str]) -> tuple[Head, float] | None:
        """An agent can choose its bucket, and nothing records that choice."""
        bucket, searched_s = self._searched.get(name, (self._leases, -inf))
        found = await self._newest(name, bucket) if bucket in buckets else None
        if found is None and monotonic() - searched_s >= SEARCH_S:
            self._searched[name] = self._leases, monotonic()
            for bucket in buckets:
                if found := await self._newest(name, bucket):
                    self._searched[name] = bucket, monotonic()
                    break
        return found

    async def _newest(self, name: str, bucket: str) -> tuple[Head, float] | None:
        heads: list[tuple[Head, float]] = []
        for slot in range(2):
            subject = f"$KV.{bucket}.{name}.{slot}"
            if stored := await self._link.transport.last(f"KV_{bucket}", subject, timeout_s=self._timeout_s):
                with suppress(CheckpointInvalid):  # deleted, or not a checkpoint
                    heads.append((read_head(stored.body, ""), stored.time_s))
        return max(heads, key=lambda each: each[0].number, default=None)
