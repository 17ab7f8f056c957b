"""The agents that change after the upgrade of agentbus, as docs/guides/state-upgrades.md describes."""

from __future__ import annotations

import asyncio
import json

from agentbus import Agent, Context, Message, on, rpc
from agentbus.entities import Entity, EntityContext

from .first_release import (
    Accounts,
    Balance,
    Booking,
    Books,
    Lookup,
    Order,
    Orders,
    Placed,
)

PAGE_S = 0.25


class Catalog(Agent):
    @rpc(Lookup, Balance, concurrency=4)
    async def price(self, lookup: Lookup, ctx: Context) -> Balance:
        await asyncio.sleep(PAGE_S)
        return Balance(cents=100)


class ConfirmingOrders(Orders):
    @rpc(Placed, Order, key="order")
    async def place_and_confirm(self, placed: Placed, ctx: EntityContext[Order]) -> Order:
        await self.place(placed, ctx)
        return ctx.state


class FineBalance(Message, package="month"):
    millicents: int


class ChangedAccounts(Entity):
    state = FineBalance
    state_version = 2

    def upgrade_state(self, state: bytes, version: int) -> FineBalance:
        return FineBalance(millicents=1000 * Balance.FromString(state).cents)

    @on(Booking, key="account")
    async def book(self, booking: Booking, ctx: EntityContext[FineBalance]) -> None:
        ctx.state.millicents += 1000 * booking.cents

    @rpc(Lookup, Balance, key="key")
    async def read(self, lookup: Lookup, ctx: EntityContext[FineBalance]) -> Balance:
        return Balance(cents=ctx.state.millicents // 1000)


class RevertedAccounts(Accounts):
    state_version = 3

    def upgrade_state(self, state: bytes, version: int) -> Balance:
        if version == ChangedAccounts.state_version:
            return Balance(cents=FineBalance.FromString(state).millicents // 1000)
        return Balance.FromString(state)


class ChangedBooks(Books):
    checkpoint_version = 2

    def snapshot(self) -> bytes:
        return _with_currency(super().snapshot())

    def restore(self, state: bytes) -> None:
        super().restore(_without_currency(state))

    def upgrade_checkpoint(self, state: bytes, version: int) -> bytes:
        return _with_currency(state)


class RevertedBooks(Books):
    def downgrade_checkpoint(self, state: bytes, version: int) -> bytes:
        return _without_currency(state)


def _with_currency(state: bytes) -> bytes:
    return json.dumps({"EUR": json.loads(state)}).encode()


def _without_currency(state: bytes) -> bytes:
    return json.dumps(json.loads(state)["EUR"]).encode()
