"""The guide's program with two tools and an approval: it is short, and works."""

from __future__ import annotations

import re
import runpy
from pathlib import Path

import pytest

from agentbus import Node
from agentbus.conversations import Ask, Part
from agentbus.conversations.models._scripted_server import ScriptedServer
from agentbus.security.approvals import Approvals
from tests.security.approvals.world import ANNA, say, waiting

GUIDE = Path(__file__).parents[2] / "docs" / "guides" / "conversations.md"
MOST = 24
"""Lines of code that it may have."""


@pytest.fixture
def program() -> str:
    blocks = re.findall(r"^```python\n(.*?)^```$", GUIDE.read_text(), re.DOTALL | re.MULTILINE)
    (found,) = (block for block in blocks if "class Shop" in block)
    return found


def test_a_streaming_agent_with_two_tools_and_an_approval_is_short(program: str) -> None:
    assert len([line for line in program.splitlines() if line.strip()]) <= MOST


async def test_the_program_asks_a_person(program: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    script = tmp_path / "shop.py"
    script.write_text(program)
    shop = runpy.run_path(str(script), run_name="shop")["Shop"]
    async with ScriptedServer(strict=True) as server:  # it calls the tools that it is told to call
        monkeypatch.setenv("OPENAI_BASE_URL", server.url)
        desk = Approvals(approvers=[ANNA.public])
        async with Node("memory://program", agents=[shop(), desk]) as node:
            wanted = 'price {"item": "boat"}\norder {"item": "boat", "cents": 20000}'
            async with node.stream(Ask(text=wanted), Part, to="shop") as answer:
                parts = [await anext(answer) for _ in range(3)]
                ((where, call),) = await waiting(node, desks=1)
                assert (await say(node, where, call, desks=1)).error == ""
                parts += [part async for part in answer]
    assert [part.tool for part in parts[:2]] == ["price", "order"]
    assert parts[2].waits_for == "spending"
    assert "".join(part.text for part in parts) == "The tool said: ordered: boat"
