"""A key-value store on a stream of any transport. It uses the layout of NATS KV, so any NATS client can read it.

Invariants: a key's value is the last message on its subject. A deletion is a message with the header ``KV-Operation:
DEL``. A revision is a sequence number of the stream. A full stream refuses writes. An acknowledged value is dropped
only when a newer write of its key replaces it.
"""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import Callable, Sequence
from functools import partial

from .._support._storage_defaults import FOREVER, FORGOTTEN_S, ONE, REPLICAS, STORAGE_S, default
from .._support._subjects import check_name
from ..agents._realm_argument import FallbackRealm, transport_and_realm
from ..agents._request_and_gather import Speaker
from ..errors import ConfigurationError, Conflict, StorageFailed
from ..transports._domains import storage_timeout_s, uplink_hint
from ..transports._interface import (
    ConfirmedReading,
    RestrictedTransport,
    StreamLimits,
    StreamSpec,
    Transport,
    last_confirmed,
)
from ._bucket_placement import transport_for
from ._bucket_stream import OPERATION as OPERATION  # noqa: PLC0414 - a release has exported it from here
from ._bucket_stream import BucketStream
from ._change_watcher import Watch
from ._pending_write import PendingWrite
from ._store_interface import Delete, Entry, Put

MAX_BYTES = default(64 << 20)
"""The default size of a bucket, in bytes."""
LARGEST = 32 << 20
"""The largest message that nats-server stores, regardless of its maximum payload."""
HEADER_ROOM = 1024
"""Bytes of the broker's largest message that are left for headers."""
LOOK_S = 1.0
"""Seconds after which a listing checks whether the last entry that it waits for still exists."""
_BARE_REALM = FallbackRealm("agentbus")


class Bucket:
    """A key-value `Store` whose data is kept in a stream, an ordered log on the broker. Create it with `Bucket.open`.

    The stream has the layout of a NATS key-value bucket, so other clients can read it, as in `nats kv get REALM_NAME
    KEY`. A revision is a sequence number of the stream, so it can serve as a fencing token. Unlike a stream of events,
    a full bucket does not drop its oldest message, because that message could be the current value of a key.

    In a realm with identities, other clients must remove a key with `delete`. Their `purge` sends a rollup, which the
    stream refuses.

    If you pass `ttl_s` to a write, the server deletes the value after that many seconds. The deletion can be late, so
    use it only to clean up. If `history` is above 1 and a key's newest value expires, the previous value becomes
    current again.

    If `replicas` exceeds the number of servers, `open` fails only after its timeout, because a cluster that is still
    starting also reports too few servers.

    To maintain your own append-only log instead, use the methods `ensure_stream`, `store`, `store_all`, `last`,
    `after`, `subjects`, `follow` and `purge` of `Context.transport`.

    Attributes:
        name: The bucket name, prefixed with the realm.
        stream: The name of the stream, which is ``KV_`` followed by `name`.
    """

    def __init__(self, transport: Transport, name: str, *, timeout_s: float, new_id: Callable[[], str]) -> None:
        self.name = name
        self._backend = BucketStream(transport, name, timeout_s, new_id)
        self.stream = self._backend.name
        self._transport = transport
        self._timeout_s = timeout_s

    @classmethod
    async def open(
        cls,
        transport: Speaker | Transport,
        name: str,
        *,
        realm: str = _BARE_REALM,
        history: int = ONE,
        replicas: int = REPLICAS,
        max_bytes: int = MAX_BYTES,
        timeout_s: float = STORAGE_S,
        new_id: Callable[[], str] | None = None,
        shrink: bool = False,
        site: str | None = None,
    ) -> Bucket:
        """Open the bucket, and create it if it does not exist.

        Args:
            transport: A `Node` or a `Context`.
            name: A name that matches ``[A-Za-z0-9_-]+``. Each realm has separate buckets.
            realm: By default, the realm of the node or context. If you pass a bare transport instead, the default is
                ``agentbus``.
            history: The number of revisions to keep of each key, 1 to 64.
            replicas: The number of copies in a cluster, 1 to 5. By default, a new bucket gets three, or as many as the
                servers can hold. The default does not change an existing bucket, but an explicit number adds replicas
                to it. `StreamLimits`, `ShardJob`, `EscrowConfig` and `InBucket` have the same argument.
            max_bytes: The size of the bucket, or -1 for no limit. A full bucket refuses writes.
            timeout_s: The timeout of each operation. The default covers two leader elections. For a bucket behind a
                site's uplink, the default is 5 s.
            new_id: Generates message ids. By default they are random.
            shrink: Whether to lower `history`, `replicas` and `max_bytes` of an existing bucket if you pass smaller
                values. Lowering them may lose data, so by default the bucket keeps its larger values. If you omit one
                of these three arguments, that setting of the bucket stays as it is.
            site: The site that stores the bucket, usually `Node.site`. By default, a realm with sites stores the bucket
                on its central server (the hub). A site can then use the bucket only while it is connected to the hub.

        Raises:
            ConfigurationError: The name is invalid, `history` is out of range, or `site` is not given although the
                node's site has a bucket of this name.
            StorageFailed: The stream could not be created.
            NotConnected: There was no connection within the timeout.
        """
        if not 1 <= history <= 64:
            raise ConfigurationError(f"history={history} is out of range. A bucket keeps 1 to 64 revisions of a key")
        transport, realm = transport_and_realm(transport, realm)
        full_name = f"{check_name(realm, 'realm')}_{check_name(name, 'bucket')}"
        transport = await transport_for(transport, realm, name, site)
        timeout_s = storage_timeout_s(transport, timeout_s)
        bucket = cls(transport, full_name, timeout_s=timeout_s, new_id=new_id or _random_id)
        spec = StreamSpec(
            name=bucket.stream,
            subjects=(f"$KV.{full_name}.>",),
            limits=StreamLimits(max_bytes=max_bytes, max_age_s=FOREVER, replicas=replicas),
            per_subject=history,
            batches=True,
            message_ttl=True,
            refuse_when_full=True,
            shrink=shrink,
        )
        await transport.ensure_stream(spec, timeout_s=timeout_s)
        return bucket

    @property
    def max_value(self) -> int:
        """The maximum size of a value, in bytes."""
        return min(self._transport.max_payload, LARGEST) - HEADER_ROOM

    @property
    def uplink_hint(self) -> str:
        """A sentence to add to error messages if the bucket is stored on another server, or else an empty string.

        This applies in a realm with sites, where an *uplink* connects each site's server to the central server.
        """
        return uplink_hint(self._transport)

    async def get(self, key: str, *, confirmed: bool = False) -> Entry | None:
        """Return the entry of a key, or None if the key does not exist or was deleted.

        Args:
            key: The key to read.
            confirmed: Whether a majority of the bucket's servers must confirm the result. In a cluster, a plain read
                can be up to 20 s old, because a leader that is cut off still answers. Use a confirmed read if you act
                on the result without a compare-and-set. It writes nothing, and needs no further permissions. A
                confirmed read works on a full bucket. It takes a few round trips, or up to a second on an idle cluster
                with identities.

        Raises:
            StorageFailed: The bucket did not respond in time, or no majority confirmed the result.
            ConfigurationError: `confirmed` is set, and the transport is a custom one that cannot confirm reads.
        """
        if confirmed and not isinstance(self._transport, ConfirmedReading):
            raise ConfigurationError(
                f"{type(self._transport).__name__} cannot confirm reads. Implement last_confirmed, as "
                "NatsTransport does, or read without confirmed=True."
            )
        entry = await self._last(key, confirmed=confirmed)
        return None if entry is None or entry.deleted else entry

    async def revision(self, key: str) -> int:
        """See `Store.revision`."""
        entry = await self._last(key)
        return 0 if entry is None else entry.revision

    async def put(self, key: str, value: bytes, *, ttl_s: float | None = None) -> int:
        """See `Store.put`."""
        return await self._write(Put(key, value, ttl_s=ttl_s))

    async def create(self, key: str, value: bytes, *, ttl_s: float | None = None) -> int:
        """See `Store.create`."""
        deadline = asyncio.get_running_loop().time() + self._timeout_s
        expected = 0
        while True:
            try:
                return await self._write(Put(key, value, expected, ttl_s))
            except Conflict:
                # The key may have been deleted, and only a confirmed read proves that it has a value.
                entry = await self._last(key)
                if entry is None or not entry.deleted or entry.revision <= expected:
                    entry = await self._last(key, confirmed=True)
                if (entry is not None and not entry.deleted) or asyncio.get_running_loop().time() >= deadline:
                    raise
                expected = 0 if entry is None else entry.revision

    async def update(self, key: str, value: bytes, revision: int, *, ttl_s: float | None = None) -> int:
        """See `Store.update`."""
        return await self._write(Put(key, value, revision, ttl_s))

    async def delete(self, key: str, *, revision: int | None = None) -> int:
        """See `Store.delete`. A deletion marker of a few hundred bytes stays until the key is written or purged."""
        return await self._write(Delete(key, revision))

    async def modify(self, key: str, change: Callable[[bytes | None], bytes], *, timeout_s: float | None = None) -> int:
        """Replace the value of a key with the result of ``change(value)``.

        `change` receives None if the key has no value. If another writer changes the key between the read and the
        write, this method reads the key and calls `change` again, until the timeout.

        Args:
            key: The key to change.
            change: A function that takes the current value and returns the new value. It is called once per attempt.
            timeout_s: The time for all attempts. The default is the bucket's timeout.

        Raises:
            Conflict: Other writes came first in every attempt until the timeout.
        """
        deadline = asyncio.get_running_loop().time() + (self._timeout_s if timeout_s is None else timeout_s)
        while True:
            entry = await self._last(key)
            old = None if entry is None or entry.deleted else entry.value
            try:
                return await self._write(Put(key, change(old), 0 if entry is None else entry.revision))
            except Conflict:
                if asyncio.get_running_loop().time() >= deadline:
                    raise

    async def commit(self, changes: Sequence[Put | Delete]) -> tuple[int, ...]:
        """See `Store.commit`. A commit has at most 1,000 changes, and may name each key only once."""
        return await PendingWrite(self._backend, changes).send()

    async def purge(self, key: str) -> int:
        """Remove all revisions of a key, including its deletion marker, and return the number of revisions removed.

        A purge does not notify watches. In a realm with identities, agents do not have the permission to purge. In such
        a realm, this method performs an ordinary deletion instead, and returns 1. The deletion marker expires after
        60 s.
        """
        if isinstance(self._transport, RestrictedTransport) and not self._transport.makes_streams:
            await self._write(Delete(key, ttl_s=FORGOTTEN_S))
            return 1
        return await self._transport.purge(self.stream, self._backend.subject(key), timeout_s=self._timeout_s)

    async def history(self, key: str) -> tuple[Entry, ...]:
        """Return the stored revisions of a key, including deletions, oldest first."""
        found: list[Entry] = []
        subject = self._backend.subject(key)
        while True:
            after = found[-1].revision if found else 0
            message = await self._transport.after(self.stream, subject, after, timeout_s=self._timeout_s)
            if message is None:
                return tuple(found)
            found.append(self._backend.entry(message))

    async def entries(self, pattern: str = ">") -> tuple[Entry, ...]:
        """See `Store.entries`."""
        return await self._entries(pattern, confirmed=False)

    async def _entries(self, pattern: str, *, confirmed: bool) -> tuple[Entry, ...]:
        last = partial(last_confirmed, self._transport) if confirmed else self._transport.last
        deadline = asyncio.get_running_loop().time() + self._timeout_s
        subject = self._backend.pattern(pattern)
        found: dict[str, Entry] = {}
        async with self.watch(pattern) as changes:
            while (newest := await last(self.stream, subject, timeout_s=self._timeout_s)) is not None:
                if await _reached(changes, newest.sequence, found):
                    break
                if asyncio.get_running_loop().time() >= deadline:
                    raise StorageFailed(
                        f"bucket {self.name}: the entries of {pattern!r} did not all arrive within "
                        f"{self._timeout_s:g} s"
                    )
                # The watch may be served by a replica that is cut off. A new one is placed on a random replica.
                await changes._begin()  # pyright: ignore[reportPrivateUsage]
        return tuple(sorted((e for e in found.values() if not e.deleted), key=lambda entry: entry.revision))

    async def keys(self, pattern: str = ">") -> tuple[str, ...]:
        """See `Store.keys`."""
        return tuple(sorted(entry.key for entry in await self.entries(pattern)))

    def watch(self, pattern: str = ">", *, after: int | None = None) -> Watch:
        """See `Store.watch`."""
        return Watch(
            self._transport, self.stream, self._backend.pattern(pattern), self._backend.entry, after, self._timeout_s
        )

    async def _last(self, key: str, *, confirmed: bool = False) -> Entry | None:
        found = await self._backend.latest(key, confirmed=confirmed)
        return None if found is None else found.entry

    async def _write(self, change: Put | Delete) -> int:
        return (await PendingWrite(self._backend, (change,)).send())[0]


async def attach_bucket(transport: Transport, realm: str, name: str, site: str | None = None) -> Bucket:
    """Like `Bucket.open`, but nothing is created or changed. Reading a missing bucket raises `StorageFailed`."""
    full_name = f"{check_name(realm, 'realm')}_{check_name(name, 'bucket')}"
    transport = await transport_for(transport, realm, name, site)
    return Bucket(transport, full_name, timeout_s=storage_timeout_s(transport), new_id=_random_id)


async def _reached(changes: Watch, revision: int, found: dict[str, Entry]) -> bool:
    """Collect changes until one has at least `revision`. Return False if none arrives for a while."""
    if any(entry.revision >= revision for entry in found.values()):
        return True
    while True:
        entry = await changes.next(timeout_s=LOOK_S)
        if entry is None:
            return False
        found[entry.key] = entry
        if entry.revision >= revision:
            return True


def _random_id() -> str:
    return secrets.token_hex(12)
