"""The hosts of a model share its limit."""

import asyncio

import pytest

from agentbus import Agent, Node, rpc
from agentbus.conversations import Ask, Model, Part
from agentbus.conversations.models._scripted_server import Fault, ScriptedServer
from agentbus.errors import DefinitionError
from agentbus.middleware import limit
from tests.entities.journal import simulated

from .world import Clerk, Lasting, answer


def timed(starts):
    async def script(messages, tools):
        starts.append(asyncio.get_running_loop().time())
        yield "so "
        await asyncio.sleep(1)
        yield "it is"

    return script


@pytest.mark.parametrize("kind", [Clerk, Lasting])
@pytest.mark.parametrize("terms", [{"rate": 1}, {"running": 1}])
@simulated
async def test_the_hosts_of_a_model_share_its_limit(sim, kind, terms):
    starts = []
    for name in "one", "two":
        await sim.node(name, agents={"model": Model(timed(starts), limit=limit(**terms))})
    node = await sim.node("client", agents={"clerk": kind()})
    answers = await asyncio.gather(*(answer(node, session=str(each)) for each in range(8)))
    assert answers == ["so it is"] * 8
    assert [round(each - starts[0]) for each in starts] == list(range(8))


@pytest.mark.parametrize("kind", [Clerk, Lasting])
@simulated
async def test_a_stopping_host_leaves_its_waiting_questions_to_the_others(sim, kind):
    starts = []
    for name in "one", "two":
        await sim.node(name, agents={"model": Model(timed(starts), limit=limit(1))})
    node = await sim.node("client", agents={"clerk": kind()})
    answers = asyncio.gather(*(answer(node, session=str(each)) for each in range(24)))
    await sim.sleep(2.5)
    await sim.stop("one")
    assert await answers == ["so it is"] * 24
    assert len(starts) == 24


@simulated
async def test_turns_that_wait_for_their_agents_own_model_are_parked(sim):
    starts = []

    class Writer(Agent):
        model = Model(timed(starts), limit=limit(1, period_s=5))

        @rpc(Ask, Part, durable=True, concurrency=1)
        async def chat(self, ask, ctx):
            async with ctx.session(ask.session) as session:
                async for part in self.model.talk(session, ask.text):
                    yield part

    node = await sim.node("a", agents={"clerk": Writer()})
    answers = asyncio.gather(*(answer(node, session=str(each)) for each in range(4)))
    await sim.sleep(4)
    assert node.agent_statistics("clerk").limits["model"].waiting == 3
    assert await answers == ["so it is"] * 4
    assert [round(each - starts[0]) for each in starts] == [0, 5, 10, 15]


@pytest.mark.slow
async def test_a_retry_takes_a_permit_and_follows_retry_after(url):
    starts, faults = [], iter([Fault(status=429, headers={"Retry-After": "1"})])

    def script(messages, tools):
        starts.append(asyncio.get_running_loop().time())
        return next(faults, "Well")

    async with ScriptedServer(script) as server:
        model = Model("any", url=server.url, key="none", limit=limit(100))
        async with Node(url, agents={"model": model, "clerk": Clerk()}) as node:
            assert await answer(node) == "Well"
            assert node.agent_statistics("model").limits["limit"].started == 2
    assert starts[1] - starts[0] >= 1


@pytest.mark.parametrize(
    ("arguments", "text"), [({"limit": 10}, "is not a limit"), ({"to": "model", "limit": limit(1)}, "only the node")]
)
def test_a_limit_that_cannot_work_is_refused(arguments, text):
    with pytest.raises(DefinitionError, match=text):
        Model(**arguments)
