"""A request that cannot get its expected reply type starts no handler."""

import asyncio

import pytest

from agentbus import Agent, Message, Node, rpc
from agentbus.entities import Entity
from agentbus.errors import SchemaMismatch
from agentbus.testing import Simulation


class User(Message, package="replies"):
    name: str
    photo: bytes = b""


class Profile(Message, package="replies"):
    pass


class Erased(Message, package="replies"):
    pass


class Profiles(Agent):
    @rpc(User, Profile)
    async def show(self, user, ctx):
        return Profile()


def eraser(erased, base=Agent, **options):
    class Eraser(base):
        state = User

        @rpc(User, Erased, **options)
        async def erase(self, user, ctx):
            erased.append(user.name)
            return Erased()

    return Eraser()


def streaming_eraser(erased):
    class Eraser(Agent):
        @rpc(User, Erased)
        async def erase(self, user, ctx):
            erased.append(user.name)
            yield Erased()

    return Eraser()


def entity_eraser(erased):
    return eraser(erased, Entity, key="name")


ANN = User(name="ann")
REFUSAL = r"eraser\.erase was not started, because the reply is a replies\.Erased, not a replies\.Profile.*to="


@pytest.mark.parametrize("make", [eraser, streaming_eraser, entity_eraser])
@pytest.mark.parametrize("to", [None, "eraser"])
def test_wrong_reply_type_starts_no_handler_in_any_kind_of_call(make, to):
    async def scenario(sim):
        await sim.node("host", agents=[make(erased := [])])
        web = await sim.node("web")
        with pytest.raises(SchemaMismatch, match=REFUSAL):
            await web.request(Profiles.show, ANN, to=to)
        with pytest.raises(SchemaMismatch, match=REFUSAL):
            async with web.stream(ANN, Profile, to=to) as answer:
                await anext(answer)
        await web.add(Profiles())
        names = to and [to, "profiles"]
        replies = await web.gather(Profiles.show, ANN, to=names)
        assert [reply.sender for reply in replies] == ["profiles"]
        assert isinstance(replies.failures["eraser"], SchemaMismatch)
        async with web.stream_all(ANN, Profile, to=names) as answers:
            assert [sender async for sender, _ in answers] == ["profiles"]
        assert isinstance(answers.failures["eraser"], SchemaMismatch)
        assert erased == []

    Simulation(seed=1).run(scenario)


def test_batched_requests_keep_their_own_reply_types():
    async def scenario(sim):
        node = await sim.node("host", agents=[eraser(erased := [])])
        kinds = [Profile] * 200 + [Erased] * 200
        calls = [node.request(User(name=kind.__name__), kind, to="eraser") for kind in kinds]
        results = await asyncio.gather(*calls, return_exceptions=True)
        assert list(map(type, results)) == [SchemaMismatch] * 200 + [Erased] * 200
        assert erased == ["Erased"] * 200

    Simulation(seed=1).run(scenario)


@pytest.mark.slow
async def test_large_request_keeps_its_reply_type():
    async with Node("memory://large-reply-type", agents=[eraser(erased := [])]) as node:
        with pytest.raises(SchemaMismatch, match=REFUSAL):
            await node.request(User(name="ann", photo=bytes(2 << 20)), Profile, timeout_s=60)
    assert erased == []


def test_callers_without_an_expected_type_are_served():
    async def scenario(sim):
        node = await sim.node("host", agents=[eraser(erased := [])])
        await node.send(ANN, to="eraser")
        await node.request(ANN, Erased, to="eraser", plain=True)
        assert erased == ["ann", "ann"]

    Simulation(seed=1).run(scenario)
