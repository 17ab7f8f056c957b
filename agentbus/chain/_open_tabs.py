"""Lists and settles the tabs in a seller's folder without the seller."""

from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncIterator
from dataclasses import dataclass
from pathlib import Path
from typing import Self

from .._lowlevel import get_logger
from ..errors import ChainFailed, ChainUnavailable, ConfigurationError
from ._client import Chain
from ._payment_channels import TabsContract
from ._settlement import AT_ONCE, Settlement
from ._signed_totals import SignedTotals

# pyright: reportPrivateUsage=false


def totals_folder(chain: Chain, folder: str | os.PathLike[str] | None) -> Path:
    return Path(f"{chain._key.path}.tabs" if folder is None else folder).absolute()


def subfolder(contract: TabsContract, chain_id: int) -> str:
    """Return the name of the folder for the tabs of one key in one contract."""
    return f"{chain_id}-{contract.address}-{contract.chain.address}"


@dataclass(frozen=True, slots=True, kw_only=True)
class UnsettledTab:
    """A tab that still holds coins.

    Attributes:
        buyer: The buyer's name, if the seller has recorded it.
        payer: The buyer's address.
        due: The wei that are signed and not collected.
        locked: All wei in the tab, including `due`.
        expiry: Seconds since 1970.
    """

    tab: str
    buyer: str
    payer: str
    due: int
    locked: int
    expiry: int
    expired: bool


class SellerTabs:
    """The tabs of one seller in one contract."""

    def __init__(self, contract: TabsContract, totals: SignedTotals) -> None:
        self._contract = contract
        self._totals = totals
        self._settlement = Settlement(contract, totals)

    @classmethod
    async def open(cls, chain: Chain, address: str, folder: str | None) -> Self:
        """Raises `ConfigurationError` unless the seller has used the folder. A wrong folder must not look empty."""
        contract = TabsContract(chain, address)
        path = totals_folder(chain, folder) / subfolder(contract, await contract.check())
        try:
            if path.is_dir():
                return cls(contract, SignedTotals(path))
        except OSError as error:
            raise ConfigurationError(f"cannot use {path} ({error.strerror}). Run this as the seller's user") from None
        raise ConfigurationError(
            f"the seller {chain.address} has never used {path.parent} for this contract. Give the seller's --key, and "
            "the --folder of its ChainPayments"
        )

    async def read(self) -> tuple[list[UnsettledTab], list[str]]:
        """Return the open tabs in the order of their expiry, and the problems of other tabs."""
        tabs, problems, now = list[UnsettledTab](), list[str](), await self._contract.chain._now()
        for name in self._totals.unclaimed():
            try:
                if (tab := await self._read(name, now)) is not None:
                    tabs.append(tab)
            except ChainUnavailable:
                raise
            except (ChainFailed, OSError) as error:
                problems.append(f"tab 0x{name.hex()[:10]}: {error}")
        return sorted(tabs, key=lambda tab: tab.expiry), problems

    async def _read(self, name: bytes, now: float) -> UnsettledTab | None:
        (total, _), record = self._totals.read(name), self._totals.record(name)
        state = await self._contract.state(name)
        if total and not state.expiry:
            raise ChainFailed("the chain does not have this tab. Check that the endpoint is up to date")
        if total > state.amount:
            raise ChainFailed(f"the buyer has reclaimed this tab, so {total - state.collected} wei are lost")
        if state.amount == state.collected or state.seller != self._contract.chain.address:
            return None
        return UnsettledTab(
            tab=f"0x{name.hex()}",
            buyer=record.buyer if record else "",
            payer=state.buyer,
            due=max(0, total - state.collected),
            locked=state.amount - state.collected,
            expiry=state.expiry,
            expired=state.expiry <= now,
        )

    async def collect(self, tabs: list[UnsettledTab]) -> AsyncIterator[tuple[UnsettledTab, int | Exception | None]]:
        """Settle tabs. Yield each with the collected wei, with its error, or with None if a process is using it."""
        for start in range(0, len(tabs), AT_ONCE):
            batch = tabs[start : start + AT_ONCE]
            outcomes = await asyncio.gather(*(self._collect(bytes.fromhex(tab.tab[2:])) for tab in batch))
            for pair in zip(batch, outcomes, strict=True):
                yield pair

    async def _collect(self, name: bytes) -> int | Exception | None:
        try:
            if not self._totals.claim(name):
                return None
            try:
                before = await self._contract.state(name)
                await self._settlement.settle(get_logger("agentbus.chain"), name, None, release=True)
                return (await self._contract.state(name)).collected - before.collected
            finally:
                self._totals.unclaim(name)
        except (ChainFailed, OSError) as error:  # One bad tab must not block the others.
            return error
