"""Middleware, and the ids of received and published events."""

from agentbus.errors import Busy
from agentbus.middleware import deadline, dedupe, retry
from tests.entities.journal import simulated

from .shop import Invoice, Order, Shop, calls_in_state, invoice_ids, raising, sleeping


@simulated
async def test_middleware_of_the_node_and_the_behavior_wraps_each_attempt(sim, kind):
    entered = []

    def noting(name):
        def wrap(handler):
            async def call(message, ctx):
                entered.append(name)
                return await handler(message, ctx)

            return call

        return wrap

    shop = Shop(kind, raising(KeyError, times=1), middleware=(noting("outer"), noting("inner")))
    await shop.start(sim, middleware=(noting("node"),))
    await sim.until(lambda: shop.done)
    assert entered == ["node", "outer", "inner"] * 2


@simulated
async def test_middleware_retries_within_one_attempt(sim, kind):
    shop = Shop(kind, raising(Busy, times=2), middleware=(retry(3),), max_deliver=1)
    await shop.start(sim)
    await sim.until(lambda: shop.done)
    assert shop.attempts == [1, 1, 1]


@simulated
async def test_middleware_deadline_fails_the_attempt(sim, kind):
    shop = Shop(kind, sleeping(9), middleware=(deadline(0.1),), max_deliver=2)
    client = await shop.start(sim)
    await sim.sleep(5)
    [letter] = await client.dead_letters.ls()
    assert (letter.attempts, letter.reason.partition(":")[0]) == (2, "DeadlineExceeded")


@simulated
async def test_ids_let_a_repeated_handler_publish_each_event_once(sim, kind):
    fail = raising(Busy, times=2)

    async def handler(order, ctx):
        await ctx.publish(Invoice(), durable=True)
        await ctx.publish(Invoice(), durable=True)
        await fail(order, ctx)

    ids = await invoice_ids(sim)
    shop = Shop(kind, handler)
    await shop.start(sim)
    await sim.sleep(5)
    assert len(shop.calls) == 3
    assert len(ids) == len(set(ids)) == 2


@simulated
async def test_id_of_a_publisher_drops_its_duplicate(sim, kind):
    shop = Shop(kind, sleeping(0))
    client = await shop.start(sim, 0)
    for chosen in ("a", "a", "b"):
        await client.publish(Order(key="0"), durable=True, id=chosen)
    await sim.sleep(5)
    assert len(shop.calls) == len({call.message_id for call in shop.calls}) == 2


@simulated
async def test_id_of_a_handler_drops_the_equal_event_of_another_handler(sim, kind):
    ids = await invoice_ids(sim)
    shop = Shop(kind, lambda order, ctx: ctx.publish(Invoice(), durable=True, id=str(order.number)))
    client = await shop.start(sim, 0)
    for number in (1, 1, 2):
        await client.publish(Order(key="0", number=number), durable=True)
    await sim.sleep(5)
    assert (len(shop.done), len(ids)) == (3, 2)


@simulated
async def test_dedupe_drops_a_known_id_beyond_the_window_but_lets_a_failure_be_retried(sim, kind):
    shop = Shop(kind, raising(Busy, times=1), middleware=(dedupe(),))
    client = await shop.start(sim, 0)
    for number, chosen in enumerate("aab"):
        await client.publish(Order(key="0", number=number), durable=True, id=chosen)
        await sim.sleep(5)
        sim.forget_message_ids()
    assert shop.done == [0, 2]


@simulated
async def test_repetition_beyond_the_window_is_handled_only_by_an_ordinary_agent(sim, kind):
    client = await Shop(kind, sleeping(0)).start(sim, 0)
    for _ in range(2):
        await client.publish(Order(key="0"), durable=True, id="a")
        await sim.sleep(2)
        sim.forget_message_ids()
    assert await calls_in_state(client) == (2 if kind == "ordinary" else 1)
