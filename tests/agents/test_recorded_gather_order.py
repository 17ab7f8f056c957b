"""A retried `gather(to=...)` returns the replies in their first order, even if it has to ask all agents again."""

import asyncio

import pytest

from agentbus import Agent, rpc
from tests.entities.journal import simulated

from .test_recorded_calls import Entry, fail_first, in_all_work, read_key, run


class Hotel(Agent):
    """Holds a room in another system, so its reply is not recorded."""

    def __init__(self, *delays_s):
        super().__init__()
        self.delays_s = iter(delays_s)

    @rpc(Entry, Entry)
    async def hold(self, entry, ctx):
        await read_key(ctx, "")
        await asyncio.sleep(next(self.delays_s))
        return entry


async def senders_of_two_attempts(sim, work="handler", **options):
    hotels = {"a": Hotel(0.1, 2), "b": Hotel(1, 1), "c": Hotel(2, 0.1)}
    senders = []

    async def program(ctx, attempt):
        replies = await ctx.gather(Entry(), Entry, to=list(hotels), timeout_s=4, **options)
        senders.append("".join(reply.sender for reply in replies))
        await read_key(ctx, "payment")
        await asyncio.sleep(2)
        fail_first(attempt)

    await sim.node("other", agents=hotels)
    _, error = await run(sim, program, work)
    assert not error
    return senders


@in_all_work
@simulated
async def test_retry_keeps_the_order_of_replies_with_effects(sim, work):
    assert await senders_of_two_attempts(sim, work) == ["abc", "abc"]


@pytest.mark.parametrize("at_most", [1, 2])
@simulated
async def test_retry_waits_for_the_agents_that_were_fastest_before(sim, at_most):
    assert await senders_of_two_attempts(sim, at_most=at_most) == ["abc"[:at_most]] * 2
