"""Contexts of events: each belongs to one message for as long as somebody keeps it."""

from __future__ import annotations

from google.protobuf.wrappers_pb2 import Int64Value

from agentbus import Agent, Context, Node, on
from harness.waiting import until

COUNT = 60


class Keeper(Agent):
    """Keeps the context of every third event."""

    def __init__(self) -> None:
        self.kept: list[tuple[int, str, Context]] = []
        self.seen: list[str] = []

    @on(Int64Value)
    async def hear(self, event: Int64Value, ctx: Context) -> None:
        self.seen.append(ctx.message_id)
        if event.value % 3 == 0:
            self.kept.append((event.value, ctx.message_id, ctx))


async def test_a_kept_context_stays_with_its_message(url: str) -> None:
    keeper = Keeper()
    async with Node(url, agents={"keeper": keeper}) as node:
        for number in range(COUNT):
            await node.publish(Int64Value(value=number))
        await until(lambda: len(keeper.seen) == COUNT)
        assert len(set(keeper.seen)) == COUNT
        assert [number for number, _, _ in keeper.kept] == list(range(0, COUNT, 3))
        assert all(ctx.message_id == then for _, then, ctx in keeper.kept)
        assert len({id(ctx) for _, _, ctx in keeper.kept}) == len(keeper.kept)
