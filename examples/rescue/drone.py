"""A drone plans its own flight from the map and from the tracks that it has received."""

from __future__ import annotations

from collections.abc import Sequence

from agentbus import Agent, Context, Message, every, on

from .area import CELLS, DETECTION, distance, remaining, towards

STEP_S = 1.0
SILENCE_S = 5.0
"""The goal of a drone that has been silent for this long is free again."""


class Track(Message, package="examples.rescue"):
    """A drone's whole track and its goal. The next message therefore replaces a lost one."""

    cells: list[int]
    goal: int


class Drone(Agent):
    """Flies one cell per step towards the cell that promises the most for its distance."""

    def __init__(self, prior: Sequence[float], start: int) -> None:
        self.prior = prior
        self.cells = [start]
        self.others: dict[str, Track] = {}
        self.received_at: dict[str, float] = {}

    @on(Track)
    async def receive(self, track: Track, ctx: Context) -> None:
        if ctx.sender != ctx.me:
            self.others[ctx.sender] = track
            self.received_at[ctx.sender] = ctx.now()

    @every(STEP_S)
    async def fly(self, ctx: Context) -> None:
        goal = self.choose_goal(ctx.now())
        self.cells.append(towards(self.cells[-1], goal))
        await ctx.publish(Track(cells=self.cells, goal=goal))

    def choose_goal(self, now: float) -> int:
        """Return the best cell. The goal of another drone counts as searched once, unless that drone is silent."""
        worth = remaining(self.prior, [self.cells, *(track.cells for track in self.others.values())])
        for name, track in self.others.items():
            if now - self.received_at[name] < SILENCE_S:
                worth[track.goal] *= 1 - DETECTION
        here = self.cells[-1]
        return max(CELLS, key=lambda cell: worth[cell] / max(1, distance(here, cell)) ** 0.5)
