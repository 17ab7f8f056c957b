"""Each caller of stored state gets what the middleware returns for it, and the middleware cannot damage the state."""

from contextlib import suppress

import pytest

from agentbus import Agent, Message, Refused, rpc
from agentbus.entities import Entity
from agentbus.storage.checkpoints import CheckpointedAgent

from .journal import simulated


class Card(Message, package="tests.middleware_replies"):
    number: str


class Purse(Message, package="tests.middleware_replies"):
    card: Card


class Store(Message, package="tests.middleware_replies"):
    key: str
    number: str


class Show(Message, package="tests.middleware_replies"):
    key: str


def redacting(handler):
    """Change the reply in place. A second pass over one reply shows as a second mark."""

    async def call(message, ctx):
        reply = await handler(message, ctx)
        card = reply.card if isinstance(reply, Purse) else reply
        card.number = f"{card.number if ctx.sender == 'admin' else '***'}!"
        return reply

    return call


def store(purse, request):
    if request.number == "bad":
        raise KeyError(request.number)
    if request.number == "stolen":
        raise Refused("4111 is stolen")
    purse.card.number += request.number
    return purse.card


class Keyed(Entity):
    state = Purse

    @rpc(Store, Card, key="key")
    async def store(self, request, ctx):
        return store(ctx.state, request)

    @rpc(Show, Purse, key="key", read_only=True)
    async def show(self, _, ctx):
        return ctx.state


class Single(Entity):
    state = Purse
    singleton = True

    @rpc(Store, Card)
    async def store(self, request, ctx):
        return store(ctx.state, request)

    @rpc(Show, Purse, read_only=True)
    async def show(self, _, ctx):
        return ctx.state


class Checkpointed(CheckpointedAgent):
    def __init__(self):
        self.purse = Purse()

    def snapshot(self):
        return self.purse.SerializeToString()

    def restore(self, state):
        self.purse = Purse.FromString(state)

    @rpc(Store, Card)
    async def store(self, request, ctx):
        return store(self.purse, request)

    @rpc(Show, Purse, read_only=True)
    async def show(self, _, ctx):
        return self.purse


def in_memory(**options):
    class Plain(Agent):
        def __init__(self):
            self.purse = Purse()

        @rpc(Store, Card, **options)
        async def store(self, request, ctx):
            return store(self.purse, request)

        @rpc(Show, Purse, **options)
        async def show(self, _, ctx):
            return self.purse

    return Plain


class Joining(in_memory()):
    @rpc(Store, Card, join=lambda chunks: chunks[-1])
    async def store(self, request, ctx):
        yield store(self.purse, request)


STORED = [Keyed, Single, Checkpointed]


async def start(sim, kind, *middleware):
    await sim.node("server", agents={"purse": kind()}, middleware=middleware)
    return await sim.node("admin"), await sim.node("guest")


async def stored(node, number="4111", **options):
    return (await node.request(Store(key="k", number=number), Card, to="purse", timeout_s=60, **options)).number


async def shown(node):
    return (await node.request(Show(key="k"), Purse, to="purse", timeout_s=60)).card.number


@pytest.mark.parametrize("kind", [*STORED, in_memory(), in_memory(durable=True), Joining])
@simulated
async def test_middleware_changes_a_copy_of_the_state(sim, kind):
    admin, guest = await start(sim, kind, redacting)
    assert [await stored(guest), await shown(guest), await shown(admin)] == ["***!", "***!", "4111!"]


@pytest.mark.parametrize("kind", STORED)
@pytest.mark.parametrize("first", ["admin", "guest"])
@simulated
async def test_repetition_gets_the_reply_for_its_own_sender(sim, kind, first):
    admin, guest = await start(sim, kind, redacting)
    await stored(admin if first == "admin" else guest, id="1")
    assert [await stored(guest, id="1"), await stored(admin, id="1")] == ["***!", "4111!"]
    await sim.stop("server")
    await sim.node("successor", agents={"purse": kind()}, middleware=[redacting])
    assert [await stored(guest, id="1"), await stored(admin, id="1"), await shown(admin)] == ["***!", "4111!", "4111!"]


@pytest.mark.parametrize("kind", STORED)
@simulated
async def test_reply_that_replaces_an_error_passes_the_middleware_of_another_sender(sim, kind):
    def fallback(handler):
        async def call(message, ctx):
            with suppress(KeyError):
                return await handler(message, ctx)
            return Card(number="spare")

        return call

    admin, guest = await start(sim, kind, redacting, fallback)
    assert [await stored(node, "bad", id="1") for node in (admin, guest, admin)] == ["spare!", "***!", "spare!"]


@simulated
async def test_reply_of_several_calls_is_repeated_unchanged(sim):
    def twice(handler):
        async def call(message, ctx):
            return Card(number=f"{(await handler(message, ctx)).number} {(await handler(message, ctx)).number}")

        return call

    admin, _ = await start(sim, Keyed, twice)
    assert [await stored(admin, "4", id="1") for _ in range(2)] == ["4 44"] * 2


@simulated
async def test_stored_refusal_passes_the_middleware_of_another_sender(sim):
    def hiding(handler):
        async def call(message, ctx):
            with suppress(*[] if ctx.sender == "admin" else [Refused]):
                return await handler(message, ctx)
            return Card(number="none")

        return call

    admin, guest = await start(sim, Keyed, hiding)
    with pytest.raises(Refused, match="4111"):
        await stored(admin, "stolen", id="1")
    assert await stored(guest, "stolen", id="1") == "none"
