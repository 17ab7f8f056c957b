"""An error that a handler raises while a stop cancels it is not the fault of its work."""

import asyncio

import pytest
from structlog.testing import capture_logs

from agentbus import Agent, Context, Message, cooperative, on, rpc
from agentbus.entities import Entity, EntityContext
from agentbus.errors import HandlerFailed
from agentbus.testing import Simulation


class Work(Message, package="tests.cancellation_errors"):
    node: str = ""


async def work(ctx):
    try:
        await asyncio.sleep(60 if ctx.node == "old" else 0)
    except asyncio.CancelledError:
        raise ValueError("the cleanup has failed") from None
    return Work(node=ctx.node)


class Plain(Agent):
    @rpc(Work, Work)
    async def handle(self, _: Work, ctx: Context) -> Work:
        return await work(ctx)


class Bidder(Agent):
    @cooperative(Work, Work)
    async def handle(self, _: Work, ctx: Context) -> Work:
        return await work(ctx)

    @handle.cost
    def cost(self, _: Work) -> float:
        return 1.0


class Turn(Agent):
    @rpc(Work, Work, durable=True, join=lambda chunks: chunks[0])
    async def handle(self, _: Work, ctx: Context):
        yield await work(ctx)


class Step(Agent):
    @rpc(Work, Work, durable=True, join=lambda chunks: chunks[0])
    async def handle(self, _: Work, ctx: Context):
        yield await ctx.step("work", work, ctx)


class Keyed(Entity):
    state = Work

    @rpc(Work, Work, key="node")
    async def handle(self, _: Work, ctx: EntityContext[Work]) -> Work:
        return await work(ctx)


def deploy_during(kind, send):
    async def scenario(sim):
        await sim.node("old", agents=[kind()])
        result = asyncio.ensure_future(send(await sim.node("web")))
        await sim.sleep(2)
        await sim.node("new", agents=[kind()])
        await sim.stop("old")
        return await result

    return Simulation(seed=1).run(scenario)


def test_job_moves():
    assert deploy_during(Bidder, lambda web: web.delegate(Work(), Work, deadline_s=60)).node == "new"


@pytest.mark.parametrize("kind", [Turn, Step, Keyed])
def test_request_with_an_id_moves(kind):
    assert deploy_during(kind, lambda web: web.request(Work(node="a"), Work, id="one", timeout_s=60)).node == "new"


def test_plain_request_gets_a_retryable_error():
    with pytest.raises(HandlerFailed, match="stopped meanwhile") as raised:
        deploy_during(Plain, lambda web: web.request(Work(), Work, timeout_s=60))
    assert raised.value.retryable


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["agent", "singleton", "entity"])
def test_durable_event_is_treated_as_after_a_plain_cancellation(kind):
    def outcome(fails):
        handled = []

        async def handle(ctx):
            await (work(ctx) if fails else asyncio.sleep(60 if ctx.node == "old" else 0))
            handled.append((ctx.node, ctx.delivery.attempt, ctx.now()))

        class Reader(Agent):
            singleton = kind == "singleton"

            @on(Work, durable="reader")
            async def read(self, _: Work, ctx: Context) -> None:
                await handle(ctx)

        class KeyedReader(Entity):
            state = Work

            @on(Work, key="node")
            async def read(self, _: Work, ctx: EntityContext[Work]) -> None:
                await handle(ctx)

        async def send(web):
            await web.publish(Work(node="a"), durable=True)
            with capture_logs() as logs:
                await asyncio.sleep(20)
            return [each["event"] for each in logs if each["log_level"] == "error"]

        errors = deploy_during(KeyedReader if kind == "entity" else Reader, send)
        assert [node for node, *_ in handled] == ["new"]
        return handled, errors

    assert outcome(fails=True) == outcome(fails=False)
