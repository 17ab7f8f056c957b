"""Carries out the steps of a row, in a simulation or on real servers."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from itertools import count
from typing import Protocol

from agentbus import Agent, AgentBusError, Context, Node, on_start

from .load import Load
from .table import AGENT, Extras, FailsToStart, Operate, Refused, Replace, Roll, Row, Step

STEP_S = 1.5
"""Seconds of load after each step."""
COPIES = 2
RETRY_S = 3.0
ATTEMPTS = 40


class Machines(Protocol):
    """Where the nodes run."""

    async def start(self, name: str, agents: Mapping[str, Agent]) -> None: ...
    async def stop(self, name: str) -> None: ...
    async def recovered(self, name: str) -> None:
        """Wait until a node that a fault has hit is working again."""


class Mailer(Agent):
    @on_start
    async def log_in(self, ctx: Context) -> None:
        raise KeyError("SMTP_PASSWORD")


class Deployment:
    """The copies of one row's agent. Like an operator, it repeats a start or a command that has failed.

    Attributes:
        repeated: The errors that caused a repetition.
    """

    def __init__(self, row: Row, machines: Machines, operator: Node, load: Load) -> None:
        self._row = row
        self._machines = machines
        self._operator = operator
        self._load = load
        self._names = (f"n{number}" for number in count())
        self._copies: list[str] = []
        self.repeated: list[str] = []

    async def begin(self) -> None:
        """Start the first release."""
        await self._take(Replace(self._row.first))

    async def run(self) -> None:
        """Take all steps under load."""
        senders = asyncio.gather(self._load.publish(), self._load.call())
        try:
            await asyncio.sleep(STEP_S)
            for step in self._row.steps:
                await self.recover()
                await self._take(step)
                await asyncio.sleep(STEP_S)
        finally:
            self._load.running = False
            await senders

    async def recover(self) -> None:
        """Wait until all copies are working."""
        for name in self._copies:
            await self._machines.recovered(name)

    async def _take(self, step: Step) -> None:
        match step:
            case Roll(release):
                await self._roll(release)
            case Replace(release):
                while self._copies:
                    await self._machines.stop(self._copies.pop())
                await self._roll(release)
            case Refused(release, remedy):
                await self._repeat(lambda: self._expect_failure({AGENT: release()}, remedy))
            case FailsToStart(release):
                await self._repeat(lambda: self._expect_failure({AGENT: release(), "mailer": Mailer()}, "SMTP"))
            case Operate(command):
                await self._repeat(partial(command, self._operator))
            case Extras(on):
                self._load.extras = on

    async def _roll(self, release: type[Agent]) -> None:
        old = self._copies
        self._copies = []
        for _ in range(COPIES):
            await self._repeat(lambda: self._start({AGENT: release()}))
            await asyncio.sleep(STEP_S / 3)
            if old:
                await self._machines.stop(old.pop(0))
        for name in old:
            await self._machines.stop(name)

    async def _start(self, agents: Mapping[str, Agent]) -> None:
        name = next(self._names)
        await self._machines.start(name, agents)
        self._copies.append(name)

    async def _expect_failure(self, agents: Mapping[str, Agent], text: str) -> None:
        try:
            await self._start(agents)
        except AgentBusError as error:
            if text not in str(error):
                raise
        else:
            raise AssertionError(f"{type(agents[AGENT]).__name__} has started instead of failing with {text!r}")

    async def _repeat(self, action: Callable[[], Awaitable[object]]) -> None:
        for _ in range(ATTEMPTS):
            try:
                await action()
                return
            except AgentBusError as error:
                self.repeated.append(str(error))
                await asyncio.sleep(RETRY_S)
        raise AssertionError(f"a step has failed {ATTEMPTS} times: {self.repeated[-1]}")
