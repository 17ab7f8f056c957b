"""Applications that mishandle the error of an outside service. With ``fixed=True``, each is correct."""

from __future__ import annotations

import asyncio
from contextlib import suppress

from agentbus import Agent, on

from .mistakes import Order, place_orders


class Service:
    """Stores one order for each key. A cancelled key cannot be used again."""

    def __init__(self):
        self.orders = {}
        self.cancelled = set()

    async def book(self, number, key):
        await asyncio.sleep(0.01)
        if key not in self.cancelled:
            self.orders[key] = number
        await asyncio.sleep(0.01)
        return key not in self.cancelled

    async def cancel(self, key):
        await asyncio.sleep(0.01)
        self.cancelled.add(key)
        self.orders.pop(key, None)
        await asyncio.sleep(0.01)


async def handle_orders(sim, handle):
    class Shop(Agent):
        @on(Order, durable="shop")
        async def order(self, order, ctx):
            await handle(order.number, ctx.idempotency_key)

    return await place_orders(sim, Shop())


async def new_key_after_a_timeout(sim, fixed=False):
    cards = Service()

    async def handle(number, key):
        try:
            await cards.book(number, key)
        except TimeoutError:
            await cards.book(number, key if fixed else f"{key} again")

    await handle_orders(sim, handle)
    assert len(cards.orders) == len(set(cards.orders.values()))


async def error_swallowed_for_one_order(sim, fixed=False):
    cards = Service()

    async def handle(number, key):
        try:
            await cards.book(number, key)
        except ConnectionError:
            if fixed or number != 5:
                raise

    assert await handle_orders(sim, handle) <= set(cards.orders.values())


async def loop_that_gives_up(sim, fixed=False):
    cards = Service()

    async def handle(number, key):
        for attempt in range(5):
            with suppress(TimeoutError):
                await cards.book(number, key)
                return
            await asyncio.sleep(2**attempt)
        if fixed:
            raise TimeoutError

    assert await handle_orders(sim, handle) <= set(cards.orders.values())


async def book_trips(sim, compensate):
    """Book a flight and a hotel for each order, or neither."""
    flights, hotels = Service(), Service()

    async def handle(number, key):
        await flights.book(number, key)
        with suppress(ConnectionError, TimeoutError):
            if await hotels.book(number, key):
                return
        await compensate(flights, hotels, key)

    await handle_orders(sim, handle)
    assert flights.orders == hotels.orders


async def unknown_outcome_taken_as_failure(sim, fixed=False):
    async def compensate(flights, hotels, key):
        if fixed:
            await hotels.cancel(key)
        await flights.cancel(key)

    await book_trips(sim, compensate)


async def failed_compensation_is_ignored(sim, fixed=False):
    async def compensate(flights, hotels, key):
        await hotels.cancel(key)
        try:
            await flights.cancel(key)
        except TimeoutError:
            if fixed:
                raise

    await book_trips(sim, compensate)


async def refund_repeated_with_a_new_key(sim, fixed=False):
    refunds = Service()

    async def compensate(flights, hotels, key):
        await hotels.cancel(key)
        await flights.cancel(key)
        try:
            await refunds.book(key, key)
        except ConnectionError:
            await refunds.book(key, key if fixed else f"{key} again")

    await book_trips(sim, compensate)
    assert len(refunds.orders) == len(set(refunds.orders.values()))


MISTAKES = (
    new_key_after_a_timeout,
    error_swallowed_for_one_order,
    loop_that_gives_up,
    unknown_outcome_taken_as_failure,
    failed_compensation_is_ignored,
    refund_repeated_with_a_new_key,
)
