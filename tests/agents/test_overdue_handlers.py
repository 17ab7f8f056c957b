"""A handler that exceeds its own `deadline` gets a few attempts, because it is no outage."""

import asyncio

import pytest

from agentbus import Agent, AgentBusError, Context, DeadlineExceeded, Message, cooperative, on, rpc
from agentbus.conversations import Model, tool
from agentbus.entities import Entity, reminder
from agentbus.middleware import deadline, retry
from tests.entities.journal import simulated


class Issue(Message, package="tests.overdue"):
    key: str


class Begin(Message, package="tests.overdue"):
    key: str


def mailer(kind, starts, *outer):
    options = {"middleware": (*outer, deadline(2))}

    async def send(self, issue, ctx):
        starts.append(ctx.now())
        await asyncio.sleep(60)

    async def remind(self, issue, ctx):
        ctx.remind("send", Begin(key="k"), after_s=1)

    def cost(self, issue):
        return 1

    match kind:
        case "event":
            base, methods = Agent, {"send": on(Issue, durable="news", **options)(send)}
        case "entity event":
            base, methods = Entity, {"send": on(Issue, key="key", **options)(send)}
        case "reminder":
            base, methods = Entity, {"remind": on(Issue, key="key")(remind), "send": reminder(Begin, **options)(send)}
        case "entity request":
            base, methods = Entity, {"send": rpc(Issue, Issue, key="key", **options)(send)}
        case "job":
            job = cooperative(Issue, Issue, **options)(send)
            base, methods = Agent, {"send": job, "cost": job.cost(cost)}
        case _:
            base, methods = Agent, {"send": rpc(Issue, Issue, durable=kind == "turn", **options)(send)}
    return type("Mailer", (base,), methods | ({"state": Issue} if base is Entity else {}))()


@pytest.mark.parametrize("kind", ["event", "entity event", "reminder"])
@simulated
async def test_overdue_event_becomes_a_dead_letter(sim, kind):
    starts = []
    node = await sim.node("a", agents=[mailer(kind, starts)])
    await node.publish(Issue(key="k"), durable=True)
    await sim.sleep(400)
    assert (len(starts), len(await node.dead_letters.ls())) == (5, 1)


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["request", "entity request", "job", "turn"])
@pytest.mark.parametrize("sender", ["event", "turn", "step"])
@simulated
async def test_stored_work_stops_repeating_an_overdue_call(sim, kind, sender):
    starts = []

    async def call(ctx):
        if kind == "job":
            return await ctx.delegate(Issue(key="k"), Issue, deadline_s=20)
        return await ctx.request(Issue(key="k"), Issue, to="mailer", timeout_s=20)

    class Editor(Agent):
        @on(Begin, durable="editor")
        async def hear(self, _, ctx):
            await call(ctx)

        @rpc(Begin, Issue, durable=True)
        async def answer(self, _, ctx):
            return await (ctx.step("send", call, ctx) if sender == "step" else call(ctx))

    node = await sim.node("a", agents=[mailer(kind, starts), Editor()])
    if sender == "event":
        await node.publish(Begin(key="k"), durable=True)
        await sim.sleep(400)
        assert len(await node.dead_letters.ls()) == 1
    else:
        with pytest.raises(AgentBusError, match="more than 2 s"):
            await node.request(Begin(key="k"), Issue, to="editor", timeout_s=400)
    assert 1 <= len(starts) <= 5


@simulated
async def test_retry_still_repeats_an_overdue_handler(sim):
    starts = []
    node = await sim.node("a", agents=[mailer("request", starts, retry(3))])
    with pytest.raises(DeadlineExceeded, match="more than 2 s") as raised:
        await node.request(Issue(key="k"), Issue, to="mailer", timeout_s=20)
    assert (len(starts), raised.value.retryable) == (3, False)


@pytest.mark.parametrize("is_durable", [False, True])
@simulated
async def test_tool_does_not_resend_an_overdue_request(sim, is_durable):
    starts = []

    async def script(messages, tools):
        return messages[-1]["content"] if messages[-1]["role"] == "tool" else {"name": "send", "arguments": {}}

    class Assistant(Agent):
        model = Model(script)

        @tool
        async def send(self, ctx: Context) -> str:
            """Sends the newsletter."""
            return (await ctx.request(Issue(key="k"), Issue, to="mailer", timeout_s=40)).key

        @rpc(Begin, Issue, durable=is_durable)
        async def chat(self, _, ctx):
            async with ctx.session("s") as session:
                parts = [part.text async for part in self.model.talk(session, "send", tools=[self.send])]
            return Issue(key="".join(parts))

    node = await sim.node("a", agents=[mailer("entity request", starts), Assistant()])
    await node.request(Begin(key="k"), Issue, to="assistant", timeout_s=400)
    assert len(starts) == 1
