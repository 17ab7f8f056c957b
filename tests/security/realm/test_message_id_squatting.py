"""A member cannot suppress another node's write by storing the next message id first."""

from __future__ import annotations

import asyncio
import re
from itertools import combinations_with_replacement

import pytest
from google.protobuf.wrappers_pb2 import BytesValue

from agentbus import Agent, Context, on
from harness.waiting import poll_until


class Failing(Agent):
    @on(BytesValue, durable="workers", max_deliver=1)
    async def work(self, event: BytesValue, ctx: Context) -> None:
        raise ValueError(len(event.value))


def successors(message_id: str) -> set[str]:
    """Return the ids that follow if some of the last numbers in an id are counters."""
    parts = re.split(r"(\d+)", message_id)
    numbers = range(1, len(parts), 2)[-3:]
    return {
        "".join(str(int(part) + step) if index in counters else part for index, part in enumerate(parts))
        for counters in combinations_with_replacement(numbers, 2)
        for step in range(1, 20)
    }


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["seen", "dead", "history", "content"])
async def test_a_write_is_stored_although_a_member_continues_the_earlier_ids(world, kind):
    stream = f"agentbus_plant_{kind}"
    async with (
        world.enroller(),
        world.node("desk", role="operator") as desk,
        world.node("shop", names=("greeter",)) as shop,
        world.node("office", {"till": Failing()}, names=("till",)) as office,
    ):

        async def fail_once(number):
            size = 1_500_000 if kind == "content" else 0
            await office.publish(BytesValue(value=bytes(size + number)), durable=True, timeout_s=30)
            await poll_until(lambda: office.agent_statistics("till").behaviors["work"].dead_lettered == number)

        pattern = "plant.dead.*" if kind == "dead" else f"plant.{kind}.office.>"
        await fail_once(1)
        guesses, sequence = set(), 0
        await poll_until(lambda: desk.transport.last(stream, pattern))
        while message := await desk.transport.after(stream, pattern, sequence):
            guesses, sequence = guesses | successors(message.message_id), message.sequence
        await asyncio.gather(*(shop.transport.store(f"plant.{kind}.shop.x", b"", message_id=each) for each in guesses))
        end = (await desk.transport.stream_state(stream)).last
        await fail_once(2)
        await office.stop()
        assert await desk.transport.after(stream, pattern, end) is not None
