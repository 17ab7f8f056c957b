"""A node's view of its own agents: it changes with them, and costs nothing while they stay."""

from __future__ import annotations

from agentbus import Agent, Context, Node, Supervision, on_start
from agentbus.errors import AgentStopped
from agentbus.membership import Membership
from harness.waiting import until


class Worker(Agent):
    def __init__(self, fails: bool = False) -> None:
        self.fails = fails

    @on_start
    async def begin(self, ctx: Context) -> None:
        if self.fails:
            raise ValueError("no")


def names(node: Node) -> list[str]:
    return [peer.id.name for peer in node.peers.alive()]


async def test_the_view_changes_with_the_agents_and_only_then(url: str) -> None:
    for beside in ([], [Membership()]):
        also = ["membership"] if beside else []
        async with Node(url, agents=beside) as node:
            await node.add(Worker(), name="zoe")
            await node.add(Worker(), name="ann")
            assert names(node) == ["ann", *also, "zoe"]
            assert node.peers.alive() is node.peers.alive()
            await node.remove("zoe")
            assert names(node) == ["ann", *also]
            assert node.peers.get("zoe") is None
            try:
                await node.add(Worker(fails=True), name="bob", supervision=Supervision(max_restarts=0))
            except AgentStopped:
                assert names(node) == ["ann", *also]
            await node.add(Worker(), name="zoe")
            assert names(node) == ["ann", *also, "zoe"]
        await until(lambda node=node: not names(node))  # type: ignore[misc]
