"""The ids of requests, and receivers that cannot honor them."""

import asyncio

import pytest

from agentbus import Agent, Context, Message, rpc
from agentbus._lowlevel import Handling, bus_of, with_request_id
from agentbus._lowlevel.frames import UserSpeaker
from agentbus.errors import ConfigurationError, SchemaMismatch
from agentbus.testing import Simulation
from agentbus.users import NO_USER


class Probe(Message, package="tests.request_ids"):
    data: bytes = b""
    relay: bool = False


class Mirror(Agent):
    calls = 0

    @rpc(Probe, Probe, concurrency=4)
    async def show_id(self, probe: Probe, ctx: Context) -> Probe:
        self.calls += 1
        if probe.relay:
            return await ctx.request(Probe(), Probe, to="mirror")
        handling = Handling(ctx)
        found = bus_of(ctx).users.received_id(handling.inbound, handling.index)
        return Probe(data=found.digest if found else b"")


@pytest.mark.parametrize("to", ["mirror", None])
def test_required_id_is_refused_without_affecting_the_rest_of_a_burst(to):
    async def scenario(sim):
        mirror = Mirror()
        await sim.node("host", agents=[mirror])
        web = await sim.node("web")
        calls = [web.request(Probe(), Probe, to=to, id=name) for name in (None, None, "a", "b", None)]
        replies = await asyncio.gather(*calls, return_exceptions=True)
        assert [type(each) for each in replies] == [Probe, Probe, SchemaMismatch, SchemaMismatch, Probe]
        assert "Remove id=" in str(replies[2])
        assert mirror.calls == 3

    Simulation(seed=1).run(scenario)


def test_optional_id_is_scoped_to_the_client_but_not_the_node_and_gives_further_requests_their_own_ids():
    async def scenario(sim):
        host = await sim.node("host", agents=[Mirror()])
        web = await sim.node("web")

        async def seen(speaker, name, **fields):
            return (await with_request_id(speaker, name).request(Probe(**fields), Probe, to="mirror")).data

        first = await seen(web, "a")
        assert await seen(host, "a") == first
        async with with_request_id(web, "a").stream(Probe(), Probe, to="mirror") as answer:
            assert [part.data async for part in answer] == [first]
        clients = [await seen(UserSpeaker(node, NO_USER), "a") for node in (web, host)]
        assert len({first, await seen(web, "b"), *clients}) == 4
        relayed = await seen(web, "a", relay=True)
        assert relayed == await seen(host, "a", relay=True) not in (b"", first)

    Simulation(seed=1).run(scenario)


@pytest.mark.parametrize("options", [{"id": ""}, {"id": 7}, {"id": "a", "plain": True}])
def test_invalid_id_is_refused_by_the_caller(options):
    async def scenario(sim):
        web = await sim.node("web")
        with pytest.raises(ConfigurationError, match="id="):
            await web.request(Probe(), Probe, to="mirror", **options)

    Simulation(seed=1).run(scenario)
