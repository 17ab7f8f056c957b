"""The auctioneer calls for orders, waits for them for a limited time, and matches them.

Each round is a continuous double auction over the shuffled orders. A faster connection is therefore no advantage, and
the same seed gives the same day on every broker. An order is valid until the next call. A household that does not
reply in time misses the round, and its order expires.

Rounds follow each other within milliseconds, so a household that nobody waits for would soon miss the whole day. The
auctioneer therefore stops waiting only after `SILENT_ROUNDS`, and waits again as soon as the household sends any order.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from contextlib import suppress
from itertools import count
from random import Random

from agentbus import Agent, Context, Refused, rpc
from agentbus.market import Cancel, Cancelled, DoubleAuction, OrderSide
from agentbus.market import Order as BookOrder
from agentbus.market import Trade as Match

from .v1.energy_pb2 import Call, Cleared, Filled, JoinReply, JoinRequest, Order, Trade, Turn

MOST = 1_000
"""The maximum number of households."""
PATIENCE_S = 1.0
MAX_PATIENCE_S = 60.0
SILENT_ROUNDS = 3
"""The auctioneer stops waiting for a household that has sent nothing for this many rounds."""
MAX_PRICE = 10_000_000
"""Power can have a negative price, which the order book refuses. The book's prices are raised by this much."""


class Auctioneer(Agent):
    """Runs the market.

    Args:
        seed: the seed for shuffling the orders.
        patience_s: the maximum wait for the households in each round.
    """

    def __init__(self, seed: int, patience_s: float = PATIENCE_S) -> None:
        self.members: dict[str, None] = {}
        """The households that have just joined, or that took part in the last round."""
        self._silent_rounds: dict[str, int] = {}
        """For each household that has ever joined, the rounds that it has missed since its last message."""
        self._awaited: set[str] = set()
        """The households for whose orders the open round still waits."""
        self._seed = seed
        self._patience_s = patience_s
        self._market = DoubleAuction()
        self._numbers = count()
        self._open_ids: dict[str, str] = {}
        """The id of each household's last order."""
        self._turn: Turn | None = None
        self._orders: dict[str, tuple[Order, asyncio.Future[Filled]]] = {}
        self._complete = asyncio.Event()

    @rpc(JoinRequest, JoinReply)
    async def join(self, request: JoinRequest, ctx: Context) -> JoinReply:
        """Register a household."""
        if len(self._silent_rounds) >= MOST:
            raise Refused(f"{MOST} households trade here already")
        self.members[ctx.sender] = None
        self._silent_rounds[ctx.sender] = 0
        return JoinReply()

    @rpc(Order, Filled, concurrency=MOST)
    async def order(self, order: Order, ctx: Context) -> Filled:
        """Accept an order, and reply when the round has ended."""
        if ctx.sender in self._silent_rounds:
            self._silent_rounds[ctx.sender] = 0  # Even a late order proves that the household is alive.
        turn = self._turn
        if turn is None or (order.step, order.round) != (turn.step, turn.round):
            raise Refused(f"round {order.round} of step {order.step} is not open")
        if ctx.sender not in self._silent_rounds or ctx.sender in self._orders:
            raise Refused("join first, and order once a round")
        answer: asyncio.Future[Filled] = asyncio.get_running_loop().create_future()
        self._orders[ctx.sender] = order, answer
        self._awaited.discard(ctx.sender)
        if not self._awaited:
            self._complete.set()
        return await answer

    @rpc(Turn, Cleared)
    async def hold(self, turn: Turn, ctx: Context) -> Cleared:
        """Run one round."""
        if turn.round == 0:
            self._market = DoubleAuction()  # waiting orders are void: energy can't be traded after its time
        await self._collect(turn, ctx)
        orders = self._orders
        self._orders = {}
        cleared = Cleared(step=turn.step, round=turn.round)
        cleared.silent.extend(sorted(self.members.keys() - orders.keys()))
        cleared.lapsed = sum(self._void([name]) for name in cleared.silent)
        cleared.returned.extend(sorted(orders.keys() - self.members.keys()))
        self.members = dict.fromkeys(orders)
        self._void(self.members)
        cleared.trades.extend(self._match({name: order for name, (order, _) in orders.items()}, turn))
        for name, (_, answer) in orders.items():
            filled = sum(trade.quantity for trade in cleared.trades if name in (trade.seller, trade.buyer))
            answer.set_result(Filled(quantity=filled))
        await ctx.publish(cleared)
        return cleared

    async def _collect(self, turn: Turn, ctx: Context) -> None:
        """Call all households, and wait for the orders of those that seem to be alive."""
        self._turn = turn
        self._complete.clear()
        self._awaited = {name for name, rounds in self._silent_rounds.items() if rounds < SILENT_ROUNDS}
        await ctx.publish(Call(step=turn.step, round=turn.round))
        if self._awaited:
            with suppress(TimeoutError):
                async with asyncio.timeout(self._patience_s):
                    await self._complete.wait()
        self._turn = None
        for name in self._awaited:
            self._silent_rounds[name] += 1

    def _void(self, names: Iterable[str]) -> int:
        """Cancel these traders' open orders, and return their total Wh."""
        cancels = [Cancel(order_id=self._open_ids.pop(name), trader=name) for name in names if name in self._open_ids]
        effects = [each for cancel in cancels for each in self._market.handle(cancel, 0.0)]
        return sum(effect.order.quantity for effect in effects if isinstance(effect, Cancelled))

    def _match(self, orders: dict[str, Order], turn: Turn) -> Iterable[Trade]:
        names = sorted(orders)
        Random(f"lots {self._seed} {turn.step} {turn.round}").shuffle(names)
        for name in names:
            order = orders[name]
            side = OrderSide.SELL if order.sell else OrderSide.BUY
            self._open_ids[name] = order_id = f"{name}-{next(self._numbers)}"
            placed = BookOrder(
                order_id=order_id, trader=name, side=side, price=order.price + MAX_PRICE, quantity=order.quantity
            )
            for effect in self._market.handle(placed, 0.0):  # an order for nothing is refused, and does nothing
                if isinstance(effect, Match):
                    yield Trade(
                        seller=effect.seller,
                        buyer=effect.buyer,
                        price=effect.price - MAX_PRICE,
                        quantity=effect.quantity,
                    )
