"""Publish events on topics, and subscribe with wildcards.

A topic consists of words joined by dots. In a subscriber's pattern, ``*`` matches one word, and a final ``>`` matches
one or more. ``@on(Reading)`` without a topic receives every `Reading`. These events are live, so an agent that is not
running misses them. Example 5 shows durable events. Events from one publisher on one topic arrive in order.
"""

from __future__ import annotations

import asyncio
import sys
from pathlib import Path

from agentbus import Agent, Context, Node, on

if not __package__:  # Run as a file, so make the `examples` package importable.
    sys.path[0] = str(Path(__file__).resolve().parents[1])

from examples.climate.v1.climate_pb2 import Reading
from examples.starting import start

ROOMS = {"house.hall.north": 19.5, "house.hall.south": 21.0, "house.cellar": 12.0, "garden": 4.5}


class Listener(Agent):
    """Records which readings each pattern receives."""

    def __init__(self) -> None:
        self.heard: dict[str, list[str]] = {}
        self.count = asyncio.Semaphore(0)

    @on(Reading)
    async def everything(self, reading: Reading, ctx: Context) -> None:
        """Without a topic, the method receives every reading."""
        self.note("everything", reading)

    @on(Reading, topic="house.hall.*")
    async def hall(self, reading: Reading, ctx: Context) -> None:
        """`*` matches exactly one word."""
        self.note("house.hall.*", reading)

    @on(Reading, topic="house.>")
    async def house(self, reading: Reading, ctx: Context) -> None:
        """`>` matches one or more words."""
        self.note("house.>", reading)

    @on(Reading, topic="garden")
    async def garden(self, reading: Reading, ctx: Context) -> None:
        """A pattern without wildcards matches only this topic."""
        self.note("garden", reading)

    def note(self, pattern: str, reading: Reading) -> None:
        """Record the room's name."""
        self.heard.setdefault(pattern, []).append(reading.room)
        self.count.release()


async def main(url: str | None) -> None:
    """Publish four readings to an agent with four subscriptions."""
    listener = Listener()
    async with Node(url, realm="e02", agents=[listener]), Node(url, realm="e02", name="sensors") as sensors:
        for topic, celsius in ROOMS.items():
            await sensors.publish(Reading(room=topic.rpartition(".")[2], celsius=celsius), topic=topic)
        async with asyncio.timeout(5.0):
            for _ in range(4 + 2 + 3 + 1):
                await listener.count.acquire()
    for pattern in ("everything", "house.hall.*", "house.>", "garden"):
        print(f"{pattern:<13} heard {', '.join(sorted(listener.heard[pattern]))}")


if __name__ == "__main__":
    start(main)
