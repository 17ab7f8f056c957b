"""A `gather` that fails only through its responders' bugs is a bug."""

import asyncio

import pytest

from agentbus import Agent, Message, errors, on, rpc
from agentbus.testing import Simulation


class Quote(Message, package="tests.gather_failures"):
    pass


class Offer(Message, package="tests.gather_failures"):
    pass


class Supplier(Agent):
    @rpc(Quote, Quote)
    async def quote(self, quote, ctx):
        await asyncio.sleep({"slow": 99.0, "late-bug": 2.5}.get(ctx.me, 0.0))
        if ctx.me == "good":
            return quote
        raise {"outage": ConnectionError, "refusal": errors.Refused}.get(ctx.me, KeyError)()


@pytest.mark.parametrize("named", [True, False])
@pytest.mark.parametrize(
    ("names", "options", "retryable"),
    [
        (["bug", "late-bug"], {"at_least": 1}, False),
        (["bug", "good"], {"at_least": 2}, False),
        (["bug", "bug"], {"at_least": 2}, False),
        (["bug", "outage"], {"at_least": 1}, True),
        (["bug", "refusal"], {"at_least": 1}, True),
        (["bug", "slow"], {"at_least": 1}, True),
        (["bug", "slow"], {"at_least": 1, "timeout_s": 3.0}, True),
        (["bug", "absent"], {"at_least": 2}, True),
        (["absent"], {"at_least": 1}, True),
    ],
    ids=str,
)
def test_too_few_replies_is_retryable_unless_only_bugs_have_caused_it(names, options, retryable, named):
    async def scenario(sim):
        for number, name in enumerate(names):
            if name != "absent":
                await sim.node(f"host{number}", agents={name: Supplier()})
        client = await sim.node("client")
        with pytest.raises(errors.TooFewReplies) as caught:
            await client.gather(Quote(), Quote, to=sorted(set(names)) if named else None, **options)
        return caught.value.retryable

    assert Simulation(seed=1).run(scenario) is retryable


@pytest.mark.parametrize("route", ["direct", "request", "turn"])
def test_durable_event_gets_five_attempts_if_its_gather_meets_only_bugs(route):
    attempts = []

    class Broker(Agent):
        @rpc(Offer, Offer, durable=(lambda offer: "same") if route == "turn" else False)
        async def offer(self, offer, ctx):
            await ctx.gather(Quote(), Quote, to="bug", at_least=1)
            yield offer

    class Buyer(Agent):
        @on(Offer, durable="offers")
        async def buy(self, offer, ctx):
            attempts.append(ctx.delivery.attempt)
            if route == "direct":
                await ctx.gather(Quote(), Quote, to="bug", at_least=1)
            else:
                async with ctx.stream(offer, Offer, to="broker") as chunks:
                    _ = [chunk async for chunk in chunks]

    async def scenario(sim):
        node = await sim.node("shop", agents={"bug": Supplier(), "broker": Broker(), "buyer": Buyer()})
        await node.publish(Offer(), durable=True)
        await sim.sleep(20.0)

    Simulation(seed=1).run(scenario)
    assert attempts == [1, 2, 3, 4, 5]


def test_stream_all_lists_each_failure_with_its_own_class():
    async def scenario(sim):
        node = await sim.node("shop", agents={"bug": Supplier(), "outage": Supplier()})
        async with node.stream_all(Quote(), Quote, to=["bug", "outage"]) as answers:
            assert [each async for each in answers] == []
        return {name: error.retryable for name, error in answers.failures.items()}

    assert Simulation(seed=1).run(scenario) == {"bug": False, "outage": True}
