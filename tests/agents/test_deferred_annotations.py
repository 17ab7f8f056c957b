"""Python evaluates annotations on demand, so its programs use names that are defined later or never imported."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

PROGRAM = '''
import asyncio
from typing import TYPE_CHECKING

from agentbus import Agent, Message, Node, rpc
from agentbus.cli.commands._run import make_agents
from agentbus.conversations import tool

if TYPE_CHECKING:
    from pathlib import Path

    from agentbus import Context


class Order(Message, package="newest"):
    item: str
    count: int | None


def double(number: int) -> int:
    return 2 * number


class Shop(Agent):
    def __init__(self, price: int, folder: Path | None = None) -> None:
        self.price = price

    @tool
    async def stock(self, item: str, ctx: Context) -> int:
        """Counts an item."""
        return 1

    @rpc(Order, Order)
    async def sell(self, order: Order, ctx: Context) -> Order:
        return Order(item=order.item, count=await ctx.work(double, self.price))


async def main() -> None:
    async with Node("memory://", agents=make_agents(["__main__:Shop"], [], ["price=21"])) as node:
        print((await node.request(Order(item="tea"), Order, timeout_s=60)).count)


asyncio.run(main())
'''


@pytest.mark.slow
def test_annotations_may_name_what_is_only_imported_for_type_checkers(tmp_path: Path) -> None:
    (tmp_path / "shop.py").write_text(PROGRAM)
    words = [sys.executable, "-W", "error", "shop.py"]
    done = subprocess.run(words, cwd=tmp_path, capture_output=True, text=True, timeout=120, check=False)
    assert (done.returncode, done.stdout.splitlines()[-1:]) == (0, ["42"]), done.stderr
