"""A conversation whose caller has left continues after an outage of its model or its tool."""

import pytest

from agentbus import Agent, Context, rpc
from agentbus.conversations import Ask, Model, Part, tool
from agentbus.conversations.sessions import read_session
from agentbus.errors import AnswerBroken, ModelUnavailable
from agentbus.testing import Simulation


@pytest.mark.slow
@pytest.mark.sampled(2)
@pytest.mark.parametrize("is_shared", [False, True])
@pytest.mark.parametrize("error", [ModelUnavailable, AnswerBroken])
@pytest.mark.parametrize("fails_after", ["first", "paid"])
def test_turn_keeps_its_place_and_leaves_no_trace_of_the_outage(fails_after, error, is_shared):
    errors = [error("overloaded") for _ in range(8)]
    payments = []

    async def script(messages, tools):
        last = messages[-1]["content"]
        if last == fails_after and errors:
            if error is AnswerBroken:
                yield "Half"
            raise errors.pop()
        yield {"name": "pay", "arguments": {}} if last == "first" else f"after {last}"

    class Assistant(Agent):
        model = Model(to="llm") if is_shared else Model(script)

        @tool
        async def pay(self) -> str:
            """Pays."""
            payments.append(1)
            return "paid"

        @rpc(Ask, Part, durable=True)
        async def chat(self, ask, ctx):
            yield Part()
            async with ctx.session(ask.session) as session:
                async for part in self.model.talk(session, ask.text, tools=[self.pay]):
                    yield part

    async def scenario(sim):
        node = await sim.node("ai", agents={"assistant": Assistant(), "llm": Model(script)})
        turns = []
        for text in "first", "second":
            async with node.stream(Ask(text=text, session="ann"), Part, to="assistant") as answer:
                await anext(answer)
            turns.append(answer.id)
            await sim.sleep(1)
        await sim.sleep(200)
        assert "".join(part.text for part in (await node.turn_state(turns[0], Part)).parts).endswith("after paid")
        return [each.text for each in await read_session(node, "assistant", "ann")]

    assert Simulation(seed=1).run(scenario) == ["first", "", "paid", "after paid", "second", "after second"]
    assert payments == [1]


def test_idempotent_tool_outlasts_an_outage_beyond_its_timeout():
    keys = []

    async def script(messages, tools):
        yield {"name": "pay", "arguments": {}} if len(messages) == 1 else messages[-1]["content"]

    class Assistant(Agent):
        model = Model(script)

        @tool(annotations={"idempotentHint": True}, timeout_s=1)
        async def pay(self, ctx: Context) -> str:
            """Pays."""
            keys.append(ctx.idempotency_key)
            if len(keys) < 8:
                raise TimeoutError
            return "paid"

        @rpc(Ask, Part, durable=True)
        async def chat(self, ask, ctx):
            async with ctx.session(ask.session) as session:
                async for part in self.model.talk(session, ask.text, tools=[self.pay]):
                    yield part

    async def scenario(sim):
        node = await sim.node("ai", agents=[Assistant()])
        async with node.stream(Ask(text="Pay."), Part, to="assistant") as answer:
            await anext(answer)
        async with node.follow(answer.id, Part) as parts:
            return [part.tool or part.text async for part in parts if part.tool or part.text]

    assert Simulation(seed=1).run(scenario) == ["pay", "paid"]
    assert keys == [keys[0]] * 8


def test_session_that_was_closed_before_the_outage_does_not_hasten_the_retries():
    attempts = []

    def insert():
        attempts.append(1)
        raise ConnectionRefusedError

    class Assistant(Agent):
        @rpc(Ask, Part, durable=True)
        async def chat(self, ask, ctx):
            async with ctx.session(ask.session):
                yield Part()
            await ctx.step("insert", insert)

    async def scenario(sim):
        node = await sim.node("ai", agents=[Assistant()])
        async with node.stream(Ask(session="ann"), Part, to="assistant") as answer:
            await anext(answer)
        await sim.sleep(20)

    Simulation(seed=1).run(scenario)
    assert 5 <= len(attempts) <= 9
