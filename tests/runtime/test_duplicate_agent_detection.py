"""A notebook's cell that is run again defines an agent anew, and leaves the old one running."""

from __future__ import annotations

import pytest

from agentbus import Node

CELL = """
from agentbus import Agent, Node

class Shop(Agent): ...

node = Node(URL, agents=[Shop()])
"""


async def test_the_second_start_names_the_first(url: str, caplog: pytest.LogCaptureFixture) -> None:
    notebook: dict[str, object] = {"__name__": "__main__", "URL": url}
    nodes: list[Node] = []
    for _ in range(2):
        exec(CELL, notebook)
        node = notebook["node"]
        assert isinstance(node, Node)
        nodes.append(node)
        await node.start()
    assert "an earlier version of agent 'shop' is still running" in caplog.text
    assert f"on={nodes[0].name}" in caplog.text
    for node in nodes:
        await node.stop()
    caplog.clear()
    exec(CELL, notebook)
    again = notebook["node"]
    assert isinstance(again, Node)
    async with again, Node(url, agents=[type(again.cells["shop"].agent)()]):
        assert "earlier version" not in caplog.text, "the first was stopped; the second is of the same class"
