"""The guide's code for saving an auction and an order book gives the same results with and without a failover."""

import json
import random
import re
from functools import partial
from pathlib import Path

import pytest

from agentbus import Agent, Message, every, market, on
from agentbus.market import DoubleAuction, DutchAuction, EnglishAuction, Order, OrderSide, Reason, Tick, Trade, vickrey
from agentbus.storage import CheckpointedAgent
from agentbus.testing import Simulation

PAGE = (Path(__file__).parents[2] / "docs/guides/markets.md").read_text()
SECTION = PAGE.partition("## Save and restore a market")[2].partition("\n## ")[0]
GUIDE = {"__name__": __name__, **{name: getattr(market, name) for name in market.__all__}}
exec("\n".join(re.findall(r"```python\n(.*?)```", SECTION, re.DOTALL)), GUIDE)
House, Move, snapshot_book, restore_book = (GUIDE[name] for name in ("House", "Move", "snapshot_book", "restore_book"))


@pytest.mark.parametrize(
    ("auction_from", "price"),
    [
        (lambda now: vickrey(closes_s=now + 23), 200),
        (lambda now: EnglishAuction(opens_s=now, closes_s=now + 23, opening=50), 900),
        (lambda now: DutchAuction(opens_s=now, opening=1000, reserve=0, step=100, every_s=11.5), 900),
    ],
    ids=["sealed", "english", "dutch"],
)
@pytest.mark.parametrize("late_bid", [False, True])
def test_auction_counts_a_bid_that_a_standby_repeats_after_the_deadline(auction_from, price, late_bid):
    async def scenario(sim):
        bidders, houses = await sim.node("bidders"), {name: House(0.0) for name in "abc"}
        now = bidders.bus.clock_us() / 1e6
        for house in houses.values():
            house.auction = auction_from(now)
        for name in "ab":
            await sim.node(name, agents=[houses[name]])
        for bidder, amount in (("anna", 100), ("bert", 200), ("bert", -1)):
            await bidders.publish(Move(bidder=bidder, amount=amount), durable=True)
        await sim.sleep(22.5 - sim.now())
        await bidders.publish(Move(bidder="cleo", amount=900), durable=True)
        await sim.sleep(0.1)
        sim.crash("a")
        await sim.sleep(1.0)
        if late_bid:
            await bidders.publish(Move(bidder="dora", amount=2000), durable=True)
        await sim.sleep(30.0)
        sim.crash("b")
        await sim.node("c", agents=[houses["c"]])
        await sim.sleep(15.0)
        return houses["b"].auction.outcome, houses["c"].auction.outcome

    outcome, restored = Simulation(seed=1).run(scenario)
    assert (outcome.winner, outcome.price, restored) == ("cleo", price, outcome)


class Numbered(Message, package="tests.market.failover"):
    number: int


class Traded(Message, package="tests.market.failover"):
    text: str


def trades_of(auction, number, now):
    """Place an order that depends only on its number. Few prices and traders cause ties and partial fills."""
    draw = partial(random.Random(number).randint, 1)
    side = OrderSide.BUY if draw(2) == 1 else OrderSide.SELL
    order = Order(order_id=str(number), trader=f"trader-{draw(6)}", side=side, price=draw(4), quantity=draw(9))
    return [repr(effect) for effect in auction.handle(order, now) if isinstance(effect, Trade)]


class Exchange(CheckpointedAgent):
    singleton = True

    def __init__(self):
        self.market, self.unpublished = DoubleAuction(max_per_trader=5), []

    def snapshot(self):
        return json.dumps([snapshot_book(self.market).decode(), self.unpublished]).encode()

    def restore(self, state):
        book, self.unpublished = json.loads(state)
        restore_book(self.market, book.encode())

    @on(Numbered, durable="exchange")
    async def place(self, order, ctx):
        trades = trades_of(self.market, order.number, ctx.delivery.stored_s)
        self.unpublished += [[f"{order.number}-{index}", text] for index, text in enumerate(trades)]

    @every(1.0)
    async def publish_trades(self, ctx):
        while self.unpublished:
            trade, text = self.unpublished[0]
            await ctx.publish(Traded(text=text), durable=True, id=trade)
            del self.unpublished[0]


class Tape(Agent):
    def __init__(self):
        self.trades = []

    @on(Traded, durable="tape")
    async def note(self, trade, ctx):
        self.trades.append(trade.text)


@pytest.mark.slow
def test_order_book_makes_the_same_trades_through_two_crashes():
    tape, last, undisturbed = Tape(), Exchange(), DoubleAuction(max_per_trader=5)

    async def scenario(sim):
        traders = await sim.node("traders", agents=[tape])
        await sim.node("a", agents=[Exchange()])
        failovers = {85: ("a", "b", Exchange()), 190: ("b", "c", last)}
        for number in range(300):
            await traders.publish(Numbered(number=number), durable=True)
            await sim.sleep(0.1)
            if number in failovers:
                holder, standby, exchange = failovers[number]
                await sim.node(standby, agents=[exchange])
                sim.crash(holder)
        await sim.sleep(20.0)

    Simulation(seed=1).run(scenario)
    assert len(tape.trades) > 100
    assert tape.trades == [trade for number in range(300) for trade in trades_of(undisturbed, number, 0.0)]
    for side in OrderSide:
        assert list(last.market.book.orders(side)) == list(undisturbed.book.orders(side)) != []


def test_restored_order_book_refuses_an_order_that_has_traded():
    market, restored = DoubleAuction(), DoubleAuction()
    buy = Order(order_id="2", trader="home", side=OrderSide.BUY, price=1, quantity=1)
    market.handle(Order(order_id="1", trader="sun", side=OrderSide.SELL, price=1, quantity=9), 1.0)
    market.handle(buy, 2.0)
    restore_book(restored, snapshot_book(market))
    assert [refusal.reason for refusal in restored.handle(buy, 3.0)] == [Reason.TWICE]


def test_closed_order_book_stays_closed_for_an_earlier_order_that_is_retried():
    closed, restored = DoubleAuction(closes_s=10.0), DoubleAuction(closes_s=10.0)
    closed.handle(Tick(), 10.0)
    restore_book(restored, snapshot_book(closed))
    [refusal] = restored.handle(Order(order_id="1", trader="sun", side=OrderSide.SELL, price=1, quantity=1), 9.0)
    assert refusal.reason is Reason.TOO_LATE


@pytest.mark.parametrize("error", [KeyError, ConnectionError])
def test_handler_that_fails_after_its_order_leaves_neither_the_order_nor_a_trade(error):
    tape, undisturbed, attempts = Tape(), DoubleAuction(max_per_trader=5), []

    class Failing(CheckpointedAgent):
        singleton = True

        def __init__(self):
            self.market = DoubleAuction(max_per_trader=5)

        def snapshot(self):
            return snapshot_book(self.market)

        def restore(self, state):
            restore_book(self.market, state)

        @on(Numbered, durable="exchange")
        async def place(self, order, ctx):
            for text in trades_of(self.market, order.number, ctx.delivery.stored_s):
                await ctx.publish(Traded(text=text), durable=True)
            attempts.append(order.number)
            if attempts.count(order.number) == 1:
                raise error

    async def scenario(sim):
        node = await sim.node("a", agents=[Failing(), tape])
        for number in range(8):
            await node.publish(Numbered(number=number), durable=True)
            await sim.sleep(5)

    Simulation(seed=1).run(scenario)
    assert tape.trades == [trade for number in range(8) for trade in trades_of(undisturbed, number, 0.0)] != []
