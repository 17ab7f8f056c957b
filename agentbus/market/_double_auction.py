"""The continuous double auction and its order book. Matching orders of buyers and sellers trade at once. Pure.

Orders have price-time priority. A trade is made at the price of the resting order, and the remainder of a new order
rests in the book. **A trader never trades with itself.** If a new order would match an older order of the same trader,
the remainder of the new order is cancelled, and the older order keeps its place. Amounts are whole numbers, so no unit
and no tick is lost.

Invariants: after each event, the best buy price is below the best sell price. The units bought equal the units sold. No
order with a quantity of 0 rests in the book.

Source: D. Friedman, The double auction market institution: a survey, 1993.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from collections import OrderedDict
from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass, replace
from enum import Enum
from math import isnan

from .._support._validation import check_key, chosen, count, number, settle_whole
from ..errors import ConfigurationError
from ._model import Reason, Refusal, Tick, wrong_amount
from ._sealed_auction import misplaced


class OrderSide(Enum):
    """Whether an order buys or sells."""

    BUY = 1
    SELL = -1

    @property
    def other(self) -> OrderSide:
        """The other side."""
        return OrderSide.SELL if self is OrderSide.BUY else OrderSide.BUY


@dataclass(frozen=True, slots=True, kw_only=True)
class Order:
    """Event: a limit order for a `DoubleAuction`.

    Attributes:
        order_id: An id that no other order has had. See `DoubleAuction` for a repeated id.
        price: The worst acceptable price of one unit.
        quantity: The number of units that have not traded yet, at least 1.

    Raises:
        ConfigurationError: The side is invalid.
    """

    order_id: str
    trader: str
    side: OrderSide
    price: int
    quantity: int

    def __post_init__(self) -> None:
        check_key("order_id", self.order_id)
        check_key("trader", self.trader)
        settle_whole(self, "price", "quantity")
        if type(self.side) is not OrderSide:
            object.__setattr__(self, "side", chosen(OrderSide, self.side, "side"))

    def meets(self, other: Order) -> bool:
        """Return whether the price allows a trade with an order on the opposite side."""
        return self.side.value * self.price >= self.side.value * other.price


class OrderBook:
    """The waiting orders of a `DoubleAuction`. The best price trades first, and then the earliest order."""

    def __init__(self) -> None:
        self._orders: dict[str, Order] = {}
        self._levels: dict[tuple[OrderSide, int], OrderedDict[str, None]] = {}
        self._prices: dict[OrderSide, list[int]] = {OrderSide.BUY: [], OrderSide.SELL: []}
        """Each side's prices times its sign, in ascending order, so the best price is last."""
        self._counts: dict[str, int] = {}

    def __len__(self) -> int:
        return len(self._orders)

    def __contains__(self, order_id: object) -> bool:
        return order_id in self._orders

    def get(self, order_id: str) -> Order | None:
        """Return the waiting order, or None."""
        return self._orders.get(order_id)

    def count(self, trader: str) -> int:
        """The number of waiting orders of one trader."""
        return self._counts.get(trader, 0)

    def best(self, side: OrderSide) -> Order | None:
        """Return the side's next order to trade, or None."""
        prices = self._prices[side]
        if not prices:
            return None
        level = self._levels[side, side.value * prices[-1]]
        return self._orders[next(iter(level))]

    def orders(self, side: OrderSide) -> Iterator[Order]:
        """Yield the orders of a side in priority order."""
        for key in reversed(self._prices[side]):
            for order_id in self._levels[side, side.value * key]:
                yield self._orders[order_id]

    def depth(self, side: OrderSide) -> list[tuple[int, int]]:
        """Return a side's ``(price, total quantity)`` pairs, best first."""
        quantity_by_price: dict[int, int] = {}
        for order in self.orders(side):
            quantity_by_price[order.price] = quantity_by_price.get(order.price, 0) + order.quantity
        return list(quantity_by_price.items())

    def add(self, order: Order) -> None:
        """Add an order with a new id behind the others of its price."""
        level = self._levels.get((order.side, order.price))
        if level is None:
            level = self._levels[order.side, order.price] = OrderedDict()
            insort(self._prices[order.side], order.side.value * order.price)
        level[order.order_id] = None
        self._orders[order.order_id] = order
        self._counts[order.trader] = self.count(order.trader) + 1

    def reduce(self, order_id: str, quantity: int) -> None:
        """Subtract a traded quantity from an order. The order keeps its place, or is removed if nothing is left."""
        order = self._orders[order_id]
        if quantity < order.quantity:
            self._orders[order_id] = replace(order, quantity=order.quantity - quantity)
        else:
            self.remove(order_id)

    def remove(self, order_id: str) -> Order:
        """Remove and return an order, or raise `KeyError`."""
        order = self._orders.pop(order_id)
        level = self._levels[order.side, order.price]
        del level[order_id]
        if not level:
            del self._levels[order.side, order.price]
            prices = self._prices[order.side]
            del prices[bisect_left(prices, order.side.value * order.price)]
        left = self._counts[order.trader] - 1
        if left:
            self._counts[order.trader] = left
        else:
            del self._counts[order.trader]
        return order


MAX_ORDERS = 100_000
MAX_PER_TRADER = 1_000
REMEMBER = 10_000


@dataclass(frozen=True, slots=True, kw_only=True)
class Cancel:
    """Event: a trader withdraws its order."""

    order_id: str
    trader: str

    def __post_init__(self) -> None:
        check_key("order_id", self.order_id)
        check_key("trader", self.trader)


DoubleAuctionEvent = Order | Cancel | Tick


@dataclass(frozen=True, slots=True, kw_only=True)
class Trade:
    """Effect: two orders have traded.

    Attributes:
        buyer: The trader that buys.
        seller: The trader that sells.
        buy_id: The id of the buyer's order.
        sell_id: The id of the seller's order.
        price: The unit price of the `resting` order.
        resting: The id of the order that was already waiting in the order book.
    """

    buyer: str
    seller: str
    buy_id: str
    sell_id: str
    price: int
    quantity: int
    resting: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Rests:
    """Effect: the untraded part of an order now waits in the order book."""

    order: Order


class Why(Enum):
    """The reason why a `DoubleAuction` has cancelled an order.

    The trader withdrew it (`ASKED`), it matched the trader's own order (`SELF_TRADE`), the market closed (`CLOSED`), or
    the book had no room (`FULL`).
    """

    ASKED = "asked"
    SELF_TRADE = "self trade"
    CLOSED = "closed"
    FULL = "full"
    """The book is full. The part that could trade at once has traded."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Cancelled:
    """Effect: the part of an order that has not traded yet is cancelled."""

    order: Order
    why: Why


DoubleAuctionEffect = Trade | Rests | Cancelled | Refusal
_FirstEffects = dict[tuple[Order | Cancel, float], tuple[DoubleAuctionEffect, ...]]
"""The effects of an order and of its cancellation, by the event and its time."""


class DoubleAuction:
    """A continuous market for one good, in which buy and sell orders trade as soon as their prices match.

    Other orders wait in the `OrderBook`, and can be filled partially. A new order that would match an older order of
    the same trader is cancelled. Traders' names are not verified.

    An order trades only once. If a handler is retried, and passes the same `Order` or `Cancel` with the same `now`, it
    gets the first effects again, so that it can publish them. Any other use of a recent id is refused with
    `Reason.TWICE`, even after the order has traded or was cancelled.

    Args:
        closes_s: When the market closes and cancels all waiting orders, by default never.
        max_orders: The capacity of the book. If it is full, a new order can still trade at once, but cannot wait.
        max_per_trader: The limit on one trader's waiting orders.
        remember: The number of recent orders whose ids are remembered, in addition to the orders in the book.
    """

    def __init__(
        self,
        *,
        closes_s: float | None = None,
        max_orders: int = MAX_ORDERS,
        max_per_trader: int = MAX_PER_TRADER,
        remember: int = REMEMBER,
    ) -> None:
        if closes_s is not None and isnan(number("closes_s", closes_s)):
            raise ConfigurationError("closes_s is not a number. Pass a time, or None")
        self.book = OrderBook()
        self.closes_s = closes_s
        self.closed = False
        self.max_orders = max_orders
        self.max_per_trader = max_per_trader
        self._remember = count("remember", remember)
        if self._remember < 1:
            raise ConfigurationError(f"remember={remember} would let a repeated order trade twice. Use at least 1")
        self._recent = OrderedDict[str, _FirstEffects]()

    @property
    def recent_ids(self) -> list[str]:
        """The ids of the recent orders, oldest first. Save them with the book, and assign them when you restore it."""
        return list(self._recent)

    @recent_ids.setter
    def recent_ids(self, ids: Iterable[str]) -> None:
        self._recent = OrderedDict((order_id, _FirstEffects()) for order_id in ids)

    def handle(self, event: DoubleAuctionEvent, now: float) -> list[DoubleAuctionEffect]:
        """Handles an event, and returns the effects."""
        if isinstance(event, Order | Cancel) and event.order_id in self._recent:
            with suppress(KeyError, TypeError):  # It is no retry, or has an invalid amount that cannot be hashed.
                return list(self._recent[event.order_id][event, now])
        effects: list[DoubleAuctionEffect] = []
        if self.closes_s is not None and now >= self.closes_s:
            self._close(effects)
        match event:
            case Order():
                refusal = self._refusal(event)
                if refusal is None:
                    self._place(event, effects)
                else:
                    effects.append(refusal)
            case Cancel():
                effects.append(self._cancel(event))
            case Tick():
                pass
            case _:  # pyright: ignore[reportUnnecessaryComparison]
                effects.append(misplaced(event, "Order and Cancel"))
        if isinstance(event, Order | Cancel) and not isinstance(effects[-1], Refusal):
            self._recent.setdefault(event.order_id, {})[event, now] = tuple(effects)
            while len(self._recent) > self._remember:
                self._recent.popitem(last=False)
        return effects

    def next_deadline(self) -> float | None:
        """Return when to pass a `Tick` to `handle`, or None if none is needed."""
        return None if self.closed else self.closes_s

    def _refusal(self, order: Order) -> Refusal | None:
        who = order.trader
        if self.closed:
            return Refusal(party=who, reason=Reason.TOO_LATE, text="the market is closed")
        wrong = wrong_amount(who, order.price, what="price") or wrong_amount(
            who, order.quantity, least=1, what="quantity", of="units"
        )
        if wrong is not None:
            return wrong
        if order.order_id in self.book or order.order_id in self._recent:
            text = f"an order {order.order_id!r} was already placed. Give each new order a new id"
            return Refusal(party=who, reason=Reason.TWICE, text=text)
        best = self.book.best(order.side.other)
        if (full := self._full(who)) and (best is None or not order.meets(best)):
            return Refusal(party=who, reason=Reason.FULL, text=full)
        return None

    def _full(self, trader: str) -> str:
        """The reason why no further order of a trader may wait; empty if it may."""
        if len(self.book) >= self.max_orders:
            return f"the book already has {self.max_orders} orders"
        if self.book.count(trader) >= self.max_per_trader:
            return f"the book already has {self.max_per_trader} of your orders"
        return ""

    def _place(self, order: Order, effects: list[DoubleAuctionEffect]) -> None:
        while order.quantity:
            best = self.book.best(order.side.other)
            if best is None or not order.meets(best):
                if self._full(order.trader):
                    effects.append(Cancelled(order=order, why=Why.FULL))
                    return
                self.book.add(order)
                effects.append(Rests(order=order))
                return
            if best.trader == order.trader:
                effects.append(Cancelled(order=order, why=Why.SELF_TRADE))
                return
            quantity = min(order.quantity, best.quantity)
            effects.append(_trade(order, best, quantity))
            self.book.reduce(best.order_id, quantity)
            order = replace(order, quantity=order.quantity - quantity)

    def _cancel(self, cancel: Cancel) -> DoubleAuctionEffect:
        order = self.book.get(cancel.order_id)
        if order is None:
            text = f"order {cancel.order_id!r} is not in the book. It was traded, cancelled or never placed"
            return Refusal(party=cancel.trader, reason=Reason.NO_SUCH_ORDER, text=text)
        if order.trader != cancel.trader:
            text = f"order {cancel.order_id!r} belongs to another trader"
            return Refusal(party=cancel.trader, reason=Reason.NOT_YOURS, text=text)
        return Cancelled(order=self.book.remove(cancel.order_id), why=Why.ASKED)

    def _close(self, effects: list[DoubleAuctionEffect]) -> None:
        self.closed = True
        for order in [*self.book.orders(OrderSide.BUY), *self.book.orders(OrderSide.SELL)]:
            effects.append(Cancelled(order=self.book.remove(order.order_id), why=Why.CLOSED))


def _trade(order: Order, resting: Order, quantity: int) -> Trade:
    buy, sell = (order, resting) if order.side is OrderSide.BUY else (resting, order)
    return Trade(
        buyer=buy.trader,
        seller=sell.trader,
        buy_id=buy.order_id,
        sell_id=sell.order_id,
        price=resting.price,
        quantity=quantity,
        resting=resting.order_id,
    )
