"""Limits the storage that one client causes: tasks, idempotency keys, durable requests, sessions and images.

All of these expire. So a client's usage is one small entry, which maps each hour to the bytes that expire in that hour.
A user with a quota has such an entry too, and every charge goes to both entries.
Every gateway process adds its charges to that entry about once a second, and at once if they are large.

Agents store the sessions, and only they know whether they store anything. We therefore reserve the size of a question
while it runs, and measure its session afterwards. One more entry for each session records what was charged for it.

* A task counts with its question and answer, and an idempotency key with its response.
* A durable request counts while it runs. Afterwards, only the part in the realm's log counts, which excludes a long
  history and images. The journals of durable turns do not count.
* A session counts until 30 days after its last use, with the images and large values of all its branches.
* A single chat completion stores nothing, unless it has an idempotency key, or its agent is durable.
* Answers are counted afterwards, so running requests can exceed the quota by the size of their answers.

All processes of a gateway share the quota, and see each other's charges within a few seconds. Tasks, idempotency keys
and tool names are in the bucket ``agentbus-gateway``, sessions are in ``checkpoints``, and durable requests are in the
realm's log.
"""

from __future__ import annotations

import asyncio
import json
from collections import Counter
from contextlib import suppress
from dataclasses import astuple, dataclass, field
from hashlib import sha256
from math import ceil, inf

from .._concurrency._retry import retry
from .._concurrency._tasks import cancel, spawn
from .._support._storage_defaults import FORGOTTEN_S, STORAGE_S
from ..agents._handler_context import Context
from ..conversations.sessions._codec import decode_head
from ..conversations.sessions._open_and_list import KEEP_S, check_session, key_of
from ..errors import AgentBusError, CheckpointInvalid, Conflict, StorageFull, error_text
from ..storage import Delete, Entry
from ._clients import Client, StorageLimit
from ._store import GatewayStore

ENTRY_BYTES = 512
"""The estimated size of a stored entry without its value."""
HOUR_S = 3600
SYNC_S = 1.0
"""Seconds after which charges are stored."""
FRESH_S = 5.0
"""Seconds after which a process reads the charges of the other processes again."""
WAIT_S = 2.0
"""Seconds that a request waits for the storage. After that, this process decides with what it knows."""
RECOUNT_S = 60.0
"""Seconds between two searches for the deleted sessions of a client whose quota is used up."""
BATCH = 64
CACHED_ACCOUNTS = 10_000


@dataclass(frozen=True, slots=True)
class SessionUse:
    """One question in a stored session.

    Attributes:
        size: The bytes to reserve until the session has been measured.
    """

    agent: str
    session: str
    size: int


@dataclass(frozen=True, slots=True)
class _SessionCharge:
    agent: str
    session: str
    hour: int
    size: int
    images: int


@dataclass(slots=True)
class _Account:
    """The usage of one client: the stored `total`, and the `pending` charges by the hour in which they expire."""

    key: str
    pending: Counter[int] = field(default_factory=Counter[int])
    total: int = 0
    reserved: int = 0
    unmeasured: list[SessionUse] = field(default_factory=list[SessionUse])
    synced_at: float = -inf
    recounted_at: float = -inf
    timer: asyncio.TimerHandle | None = None
    syncing: asyncio.Task[None] | None = None

    @property
    def is_busy(self) -> bool:
        return bool(self.pending or self.reserved or self.unmeasured or self.timer or self.syncing)


class Quotas:
    """The quotas of all clients. Clients are not refused because the storage is unavailable."""

    def __init__(self, ctx: Context, store: GatewayStore) -> None:
        self._ctx, self._store = ctx, store
        self._accounts: dict[str, _Account] = {}

    async def aclose(self) -> None:
        busy = [each for each in self._accounts.values() if each.timer or each.syncing]
        await asyncio.gather(*map(self._wait_for_sync, busy))
        for account in busy:
            cancel(account.timer, account.syncing)

    async def charge(self, client: Client, size: int, keep_s: float) -> None:
        """Charge for an entry that is about to be stored. Raises `StorageFull` if it exceeds the quota."""
        await self._check(client, size + ENTRY_BYTES)
        self.add(client, size + ENTRY_BYTES, keep_s)

    def add(self, client: Client, size: int, keep_s: float) -> None:
        """Charge for bytes that can no longer be refused, such as the answer to an accepted question."""
        for account in map(self._account, client.storage_limits):
            account.pending[self._hour(keep_s)] += size
            self._sync_later(account)

    async def reserve(self, client: Client, use: SessionUse) -> None:
        """Reserve room for a question until `settle` is called. Raises `StorageFull`."""
        await self._check(client, use.size)
        for account in map(self._account, client.storage_limits):
            account.reserved += use.size

    def settle(self, client: Client, use: SessionUse) -> None:
        for account in map(self._account, client.storage_limits):
            account.unmeasured.append(use)
            self._sync_later(account)

    def _account(self, limit: StorageLimit) -> _Account:
        if limit.name not in self._accounts:
            if len(self._accounts) >= CACHED_ACCOUNTS:
                self._accounts = {name: each for name, each in self._accounts.items() if each.is_busy}
            self._accounts[limit.name] = _Account(f"{self._ctx.me}.usage.{limit.name}")
        return self._accounts[limit.name]

    def _hour(self, after_s: float) -> int:
        return ceil((self._ctx.clock() + after_s) / HOUR_S)

    async def _check(self, client: Client, size: int) -> None:
        for limit in client.storage_limits:
            await self._check_limit(limit, size)
        for limit in client.storage_limits[:-1]:  # Other users may have taken the room while we waited.
            await self._check_limit(limit, size)

    async def _check_limit(self, limit: StorageLimit, size: int) -> None:
        account, now = self._account(limit), self._ctx.now()

        def used() -> int:
            return account.total + account.pending.total() + account.reserved

        is_full = used() + size > limit.quota
        if is_full or now - account.synced_at > FRESH_S or account.pending.total() > limit.quota // 64:
            await self._wait_for_sync(account, recount=is_full and now - account.recounted_at > RECOUNT_S)
        if used() + size > limit.quota:
            raise StorageFull(
                f"{limit.holder} uses {used() / 2**20:.1f} MiB of its storage quota of "
                f"{limit.quota / 2**20:g} MiB, and this request needs {size:,} bytes. Tasks and idempotency keys "
                "count for a day, requests to durable agents for a week, and stored responses and unused sessions for "
                "30 days. Wait, or ask the operator to raise quota_mib"
            )

    # -- storage -------------------------------------------------------------------------------------------------------

    def _sync_later(self, account: _Account) -> None:
        if account.timer is None:
            account.timer = asyncio.get_running_loop().call_later(SYNC_S, self._start_sync, account)

    def _start_sync(self, account: _Account, recount: bool = False) -> asyncio.Task[None]:
        cancel(account.timer)
        account.timer = None
        if account.syncing is not None and (account.pending or account.unmeasured):
            self._sync_later(account)
        if account.syncing is None:
            account.syncing = spawn(self._sync(account, recount), f"{self._ctx.me}: quota")
        return account.syncing

    async def _wait_for_sync(self, account: _Account, *, recount: bool = False) -> None:
        await asyncio.wait([self._start_sync(account, recount)], timeout=WAIT_S)
        account.synced_at = self._ctx.now()

    async def _sync(self, account: _Account, recount: bool) -> None:
        try:
            await self._measure_sessions(account)
            if recount:
                account.recounted_at = self._ctx.now()
                await self._release_deleted_sessions(account)
            await self._exchange(account)
        except AgentBusError as error:
            self._ctx.log.warning(
                "cannot update the storage quota of a client", key=account.key, error=error_text(error)
            )
        finally:
            account.syncing = None

    async def _exchange(self, account: _Account) -> None:
        """Store this process's charges, and learn those of the other processes."""
        bucket, sent, merged = await self._store.own(), account.pending.copy(), Counter[int]()

        def merge(value: bytes | None) -> bytes:
            hours, now_s = Counter(dict[int, int](json.loads(value or b"[]"))), self._ctx.clock()
            hours.update(sent)
            merged.clear()
            merged.update({hour: size for hour, size in hours.items() if size and hour * HOUR_S > now_s})
            return json.dumps(list(merged.items())).encode()

        async def exchange() -> None:
            entry = await bucket.get(account.key)
            value = merge(entry.value if entry else None)
            # The entry expires with its last charge, because a client can have any number of users.
            ttl_s = ceil(max(0, max(merged, default=0) * HOUR_S - self._ctx.clock())) + HOUR_S
            if sent and entry:
                await bucket.update(account.key, value, entry.revision, ttl_s=ttl_s)
            elif sent:
                await bucket.create(account.key, value, ttl_s=ttl_s)

        await retry(exchange, Conflict, 0, timeout_s=STORAGE_S)
        account.pending.subtract(sent)
        account.pending = Counter({hour: size for hour, size in account.pending.items() if size})
        account.total, account.synced_at = merged.total(), self._ctx.now()

    async def _measure_sessions(self, account: _Account) -> None:
        uses, account.unmeasured = account.unmeasured, []
        sessions = list(dict.fromkeys((use.agent, use.session) for use in uses))
        try:
            for start in range(0, len(sessions), BATCH):
                await asyncio.gather(*(self._measure(account, *each) for each in sessions[start : start + BATCH]))
        except AgentBusError:  # The next sync measures them, without a reservation that could lock the client out.
            account.unmeasured += [SessionUse(agent, session, 0) for agent, session in sessions]
            raise
        finally:
            account.reserved -= sum(use.size for use in uses)

    async def _measure(self, account: _Account, agent: str, session: str) -> None:
        """Replace the charge for one session."""
        if (measured := await self._session_size(agent, session)) is None:
            return
        size, files = measured
        bucket, key = await self._store.own(), f"{account.key}.{sha256(f'{agent}.{session}'.encode()).hexdigest()[:32]}"
        while True:
            entry = await bucket.get(key)
            old = _SessionCharge(*json.loads(entry.value)) if entry else _SessionCharge(agent, session, 0, 0, 0)
            images = old.images if files is None else files
            new = _SessionCharge(agent, session, self._hour(KEEP_S), size + 2 * ENTRY_BYTES, images)
            with suppress(Conflict):  # Another process has measured the session meanwhile.
                revision = entry.revision if entry else await bucket.revision(key)
                await bucket.update(key, json.dumps(astuple(new)).encode(), revision, ttl_s=KEEP_S)
                break
        account.pending[old.hour] -= old.size + old.images
        account.pending[new.hour] += new.size + new.images

    async def _release_deleted_sessions(self, account: _Account) -> None:
        """A session may have been deleted, or its agent may keep it for less than 30 days."""

        async def release(entry: Entry) -> None:
            charge = _SessionCharge(*json.loads(entry.value))
            if await self._session_size(charge.agent, charge.session) is None:
                with suppress(Conflict):
                    await bucket.commit([Delete(entry.key, entry.revision, ttl_s=FORGOTTEN_S)])
                    account.pending[charge.hour] -= charge.size + charge.images

        bucket = await self._store.own()
        entries = await bucket.entries(f"{account.key}.*")
        for start in range(0, len(entries), BATCH):
            await asyncio.gather(*map(release, entries[start : start + BATCH]))

    async def _session_size(self, agent: str, session: str) -> tuple[int, int | None] | None:
        """Return the bytes of the history, and the bytes of the files if the stored head lists them."""
        entry = await (await self._store.sessions()).get(key_of(agent, check_session(session)))
        if entry is None:
            return None
        try:
            head = decode_head(entry.value, session)
        except CheckpointInvalid:  # A session that cannot be read still takes up room.
            return len(entry.value), None
        return head.kept + len(entry.value), sum(each.size for each in head.files) if head.lists_files else None
