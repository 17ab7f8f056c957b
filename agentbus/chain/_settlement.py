"""Ends the tabs in a seller's folder: collects each total, and releases the rest of the coins.

All that a tab needs for its end is in the folder, so any process of the seller can end it. A tab is *served* while a
process works on it. A tab that has lost its process is an *orphan*, and stays open for a while, so that its buyer can
still pay.

Invariant: a total is acknowledged only while the record is open, and the record is closed before the rest is released.
The rest is released only after the chain has confirmed that the total is collected.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncGenerator, Callable, Iterable
from contextlib import asynccontextmanager, suppress
from dataclasses import replace
from typing import TYPE_CHECKING

from ..agents._handler_context import Context
from ..errors import AgentBusError, Busy, ChainFailed, ChainUnavailable, UnknownTab, error_text
from ..hire._refusals import refused
from ..hire._seller import LAPSE_S
from ._payment_channels import RELEASE_GAS, ChannelState, TabsContract
from ._signed_totals import SignedTotals, TabRecord

if TYPE_CHECKING:
    from structlog.typing import FilteringBoundLogger

# pyright: reportPrivateUsage=false

ORPHAN_S = 60.0
"""Seconds for which the buyer of an orphan is asked to pay, before the tab is settled."""
WATCH_S = 3600.0
"""Seconds for which the seller searches the chain for a recorded tab, because its transaction may be late."""
FINAL_S = 900.0
"""Seconds for which a settled tab is kept and checked again, because a reorganization may undo its settlement."""
CLOCK_S = 30.0
"""Seconds between two readings of the chain's time while tabs are served."""
STOP_S = 2.5
"""Seconds for which a seller that stops waits for blocks. Its transactions also run without the seller."""
AT_ONCE = 32
"""The number of tabs that `recover` settles concurrently."""


class Settlement:
    """The tabs of one seller in one contract.

    Attributes:
        served: The tabs that this process has accepted and not yet closed. It holds their locks. The values are the
            end of work, by `now`.
        offered: When this process recorded each tab that it has neither accepted nor closed.
        orphans: The record of each orphan, and when this process found it.
    """

    def __init__(self, contract: TabsContract, folder: SignedTotals) -> None:
        self.folder = folder
        self.served: dict[bytes, float] = {}
        self.offered: dict[bytes, float] = {}
        self.orphans: dict[bytes, tuple[TabRecord, float]] = {}
        self._contract = contract
        self._next_search: dict[bytes, float] = {}
        self._block_time, self._clock_read_s = 0, time.monotonic()

    def now(self) -> float:
        """Return the time by which tabs expire. The event loop's clock stands still while a machine is suspended."""
        return max(time.time(), self._block_time)

    async def confirm(self, name: bytes, buyer: str, total: int, signature: bytes, *, closed: bool) -> bool:
        """Store a valid total in wei. See `ChannelPayments._confirm`. Raises `OSError`."""
        record = self.folder.record(name)
        if record is None or record.buyer != buyer:
            raise UnknownTab(f"this process of the seller has no such tab of {buyer!r}")
        if not record.wei and not total and not closed:  # Another process may be about to accept the tab.
            return record.closed
        if record.closed:
            if total > self.folder.read(name)[0]:
                raise refused("settled", "the seller is already settling this tab")
            await self._store(name, record, total, signature)
            return True
        served = name in self.served
        if not served and not self.folder.claim(name):
            raise UnknownTab("another process of the seller has this tab")
        try:
            if self.folder.record(name) != record:
                raise Busy("another process of the seller has just changed this tab. Try again")
            await self._store(name, record, total, signature)
            if closed:
                await asyncio.to_thread(self.folder.write_record, name, replace(record, closed=True))
        finally:
            if not served:
                self.folder.unclaim(name)
        return not served

    async def _store(self, name: bytes, record: TabRecord, total: int, signature: bytes) -> None:
        stored = self.folder.read(name)
        if total > record.wei:
            raise refused("terms", f"the total exceeds the tab's {record.wei} wei")
        if self.now() >= record.until and total > (await self._contract.state(name)).amount:
            raise refused("settled", "the buyer has reclaimed this tab")
        if total > stored[0] or not self.folder.is_saved(name):
            await asyncio.to_thread(self.folder.write, name, *max(stored, (total, signature)))

    async def close(self, ctx: Context, name: bytes, *, stop_at: float | None = None, release: bool = True) -> None:
        """End a tab unless another task has its lock. After a failure, `recover` tries again."""
        self.offered.pop(name, None)
        try:
            if name in self.served:
                del self.served[name]
            elif not self.folder.claim(name):
                return
            try:
                await self.settle(ctx.log, name, stop_at, release=release)
            finally:
                self.folder.unclaim(name)
        except (AgentBusError, OSError) as error:  # One bad tab must not block the others.
            ctx.log.error("could not settle a tab", tab=f"0x{name.hex()}", error=error_text(error))

    async def recover(self, ctx: Context) -> None:
        """End each recorded tab that is due."""
        if self.served and time.monotonic() >= self._clock_read_s + CLOCK_S:
            self._clock_read_s = time.monotonic()
            with suppress(ChainFailed):
                self._block_time = await self._contract.chain._block_time()
        due = self._due(ctx)
        for start in range(0, len(due), AT_ONCE):
            await asyncio.gather(*(self.close(ctx, name) for name in due[start : start + AT_ONCE]))

    async def stop(self, ctx: Context, paid: Iterable[bytes], unpaid: Iterable[bytes]) -> None:
        """Settle all tabs at once, because a stop has only a few seconds."""
        stop_at = asyncio.get_running_loop().time() + STOP_S
        release = dict.fromkeys([*paid, *self._due(ctx)], True) | dict.fromkeys(unpaid, False)
        await asyncio.gather(*(self.close(ctx, name, stop_at=stop_at, release=each) for name, each in release.items()))

    def _due(self, ctx: Context) -> list[bytes]:
        """Return the tabs that should end now, and update `orphans`."""
        now, due, known = time.time(), list[bytes](), self.orphans
        self.orphans = {}
        try:
            for name in self.folder.unclaimed():
                record = self.folder.record(name)
                if record is None or record.closed or (not record.wei and now >= record.created + LAPSE_S):
                    due.append(name)
                elif record.wei and self.folder.claim(name):
                    self.folder.unclaim(name)
                    _, found = self.orphans[name] = known.get(name, (record, now))
                    if now >= found + ORPHAN_S or self.now() >= record.until:
                        due.append(name)
        except OSError as error:
            ctx.log.error("could not read the tabs in the folder", error=error_text(error))
        self._next_search = {name: at for name, at in self._next_search.items() if at > now}
        return [name for name in due if name not in self._next_search]

    async def settle(self, log: FilteringBoundLogger, name: bytes, stop_at: float | None, *, release: bool) -> None:
        """Collect the total of a claimed tab, and release the rest. Steps that have already run are skipped."""
        contract, record, wait = self._contract, self.folder.record(name), stop_at is None
        if release and record is not None and not record.closed:
            with suppress(OSError):  # A full disk must not keep the coins locked. It cannot take a total either.
                await asyncio.to_thread(self.folder.write_record, name, replace(record, closed=True))
        total, signature = self.folder.read(name)
        if wait:
            await contract.check()
        state = await contract.state(name)
        if total and not state.expiry:
            raise ChainFailed("the chain does not have this tab. Check that the endpoint is up to date")
        if not state.expiry and record is not None and (age_s := time.time() - record.created) < WATCH_S:
            self._next_search[name] = time.time() + age_s / 10
            return
        if record is not None and record.settled:
            if not await self._is_undone(state, total):
                await self._retire(name, record.settled)
                return
            log.warning("a chain reorganization undid a settlement, so the tab is settled again", tab=f"0x{name.hex()}")
        if total > state.amount:
            log.error("a tab was reclaimed before it was collected", buyer=state.buyer, wei=total - state.collected)
        elif total > state.collected:
            async with self._unless(name, lambda later: later.collected >= total):
                await contract.collect(name, total, signature, wait=wait)
            # A nonce cannot order the release: if the chain's node drops the collect, another transaction replaces it.
            if stop_at is not None and not await self._reaches(name, lambda later: later.collected >= total, stop_at):
                return
        if not release:
            return
        if state.seller == contract.chain.address and state.amount > max(total, state.collected):
            async with self._unless(name, _is_empty):
                await self._release(log, name, state.buyer, wait=wait)
        if stop_at is None or await self._reaches(name, _is_empty, stop_at):
            await self._retire(name, time.time() if state.expiry else 0.0)

    @asynccontextmanager
    async def _unless(self, name: bytes, done: Callable[[ChannelState], bool]) -> AsyncGenerator[None]:
        """Ignore a failed transaction if its work is done, as by a transaction that an earlier process has sent."""
        try:
            yield
        except ChainFailed:
            if not done(await self._contract.state(name)):
                raise

    async def _is_undone(self, state: ChannelState, total: int) -> bool:
        """Return whether a settled tab needs a transaction again. A buyer with code gets no second release."""
        chain = self._contract.chain
        if state.seller != chain.address or _is_empty(state):
            return False
        return total > state.collected or not await chain._code(state.buyer)

    async def _retire(self, name: bytes, settled: float) -> None:
        """Delete a settled tab if the settlement is final. Until then, check it at growing intervals."""
        record, now = self.folder.record(name), time.time()
        if record is None or now >= settled + FINAL_S:
            self.folder.remove(name)
            return
        self._next_search[name] = min(now + (now - settled) / 2, settled + FINAL_S)
        if record.settled != settled:
            await asyncio.to_thread(self.folder.write_record, name, replace(record, settled=settled))

    async def _reaches(self, name: bytes, done: Callable[[ChannelState], bool], deadline: float) -> bool:
        """Return whether the tab's confirmed state satisfies `done` before the deadline."""
        with suppress(TimeoutError):
            async with asyncio.timeout_at(deadline):
                while True:
                    if done(await self._contract.state(name, confirmed=True)):
                        return True
                    await asyncio.sleep(0.25)
        return False

    async def _release(self, log: FilteringBoundLogger, name: bytes, buyer: str, *, wait: bool) -> None:
        """Return the rest. A buyer's account may run code at the seller's expense, so it gets one cheap attempt."""
        if not await self._contract.chain._code(buyer):
            await self._contract.send("release", name, wait=wait)
            return
        try:
            await self._contract.send("release", name, gas=RELEASE_GAS, wait=wait)
        except ChainUnavailable:
            raise
        except ChainFailed as error:
            log.warning("a tab was not released, so its buyer must reclaim it", buyer=buyer, error=error_text(error))


def _is_empty(state: ChannelState) -> bool:
    return bool(state.expiry) and state.amount == state.collected
