"""An agent whose timer creates files. As a program, this module takes the broker's URL and the folder."""

import asyncio
import sys
from pathlib import Path

from agentbus import Agent, Context, Node, on_start, rpc
from examples.climate.v1.climate_pb2 import Reading


class Timer(Agent):
    interval_s = 0.03

    def __init__(self, folder: Path) -> None:
        self.folder = folder

    @on_start
    async def begin(self, ctx: Context) -> None:
        self.tick(0)

    def tick(self, number: int) -> None:
        (self.folder / f"tick-{number}").touch()
        asyncio.get_running_loop().call_later(self.interval_s, self.tick, number + 1)

    @rpc(Reading, Reading)
    async def echo(self, request: Reading, ctx: Context) -> Reading:
        return request


async def main(url: str, folder: str) -> None:
    async with Node(url, agents=[Timer(Path(folder))]) as node:
        await node.run()


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
