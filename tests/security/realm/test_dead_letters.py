"""Dead letters in a realm of identities: operators read them and give them back, and nobody else."""

from __future__ import annotations

import pytest
from google.protobuf.wrappers_pb2 import StringValue

from agentbus import Agent, Context, on
from agentbus.errors import Unauthorized
from agentbus.messaging._durable._burial import RETURNED
from agentbus.messaging._encoding._serialization import ReturnedEvent
from harness.realm_servers import World
from harness.waiting import until


class Shop(Agent):
    def __init__(self) -> None:
        self.mended = False
        self.packed: list[tuple[str, str]] = []

    @on(StringValue, durable="orders", max_deliver=1)
    async def pack(self, order: StringValue, ctx: Context) -> None:
        if not self.mended:
            raise ValueError("no box")
        self.packed.append((ctx.sender, order.value))


@pytest.mark.slow
async def test_an_operator_gives_back_what_a_member_gave_up(world: World) -> None:
    shop = Shop()
    async with (
        world.enroller(),
        world.node("host", {"shop": shop}, names=("shop",)) as host,
        world.node("till", names=()) as till,
        world.node("desk", role="operator", names=()) as desk,
    ):
        for value in ("one", "two"):
            await till.publish(StringValue(value=value), durable=True)
        counters = lambda: host.agent_statistics("shop").behaviors["pack"]  # noqa: E731
        await until(lambda: counters().dead_lettered == 2)
        one, two = await desk.dead_letters.ls()
        assert one.reason == "ValueError: no box"
        with pytest.raises(Unauthorized, match="role operator"):
            await till.dead_letters.ls()
        shop.mended = True
        await desk.dead_letters.drop(two.number)
        await desk.dead_letters.retry(one.number)
        await until(lambda: shop.packed)
        assert shop.packed == [("till", "one")], "it is still the till's order"
        assert await desk.dead_letters.ls() == []


async def test_a_member_that_gives_something_back_is_refused(world: World) -> None:
    shop = Shop()
    shop.mended = True
    async with (
        world.enroller(),
        world.node("host", {"shop": shop}, names=("shop",)) as host,
        world.node("till", names=()) as till,
        world.node("desk", role="operator", names=()) as desk,
    ):
        stored = await till.publish(StringValue(value="one"), durable=True)
        assert stored is not None
        await until(lambda: shop.packed)
        event = await till.transport.after(stored.stream, "plant.log.google-protobuf-StringValue", 0)
        assert event is not None
        again = ReturnedEvent(subject=event.subject, body=event.body)
        await till.publish(again, topic="orders--google-protobuf-StringValue", durable=True)
        await until(lambda: host.agent_statistics("shop").behaviors["pack"].dead_lettered == 1)
        (letter,) = await desk.dead_letters.ls()
        assert "till is not an operator" in letter.reason
        assert RETURNED.replace(".", "-") in letter.subject
        assert len(shop.packed) == 1
