"""The agents of the team. `docs/guides/team.md` builds them step by step."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import suppress
from typing import Literal, Protocol, TypeAlias

from pydantic import BaseModel, Field

from agentbus import Agent, AgentBusError, Context, Message, cooperative, lowest_bid, rpc
from agentbus.bidding._contracts import Deal
from agentbus.conversations import Ask, Model, Part, Session, tool
from agentbus.errors import AnswerCutOff

Skill: TypeAlias = Literal["research", "order", "write"]

PLAN = "You lead a team of three. One member does research, one orders something, and one writes. Be brief."
ANNOUNCE = "Say in one sentence how the team will do this task:"
SPLIT = "Give each member one subtask. They work at the same time, and each sees only its own subtask."
REPORT = "Say in one sentence what is ready. These are the results:"
WORK = "You are a member of a team. Do your subtask, with your tools where they help. Answer in at most 50 words."
ATTEMPTS = 5
"""How often the planner asks for an answer to a subtask."""
FREE_CENTS = 10_000
"""Orders up to this price need no approval."""


class Plan(BaseModel):
    """One subtask for each skill."""

    research: str = Field(min_length=1, max_length=300, description="what to find out")
    order: str = Field(min_length=1, max_length=300, description="what to order")
    write: str = Field(min_length=1, max_length=300, description="what to write")


class Subtask(Message, package="team"):
    """A part of the task, for which workers bid."""

    skill: str
    text: str


class SubtaskWatcher(Protocol):
    """Follows the work on one subtask."""

    def begins(self, deal: Deal[Part]) -> None:
        """A worker has begun to answer."""
        ...

    async def hears(self, worker: str, part: Part) -> None:
        """It has sent a part."""
        ...

    def ends(self, error: AgentBusError | None) -> None:
        """The answer is over: whole, or broken off by an error."""
        ...


class WatcherFactory(Protocol):
    """Whoever watches the planner."""

    def watch(self, subtask: Subtask, ctx: Context) -> SubtaskWatcher:
        """Follows a new subtask."""
        ...


class Planner(Agent):
    """Splits a task, and hands the parts out to whoever does them for the least.

    Args:
        model: splits the task.
        watchers: see all answers as they come.
    """

    def __init__(self, model: Model, watchers: WatcherFactory) -> None:
        self._model = model
        self._watchers = watchers

    @rpc(Ask, Part)
    async def plan(self, ask: Ask, ctx: Context) -> AsyncIterator[Part]:
        """Has a task done."""
        async with ctx.session(ask.session) as session:
            async for part in self._remark(session, f"{ANNOUNCE} {ask.text}"):
                yield part
            plan = await self._model.ask(session, SPLIT, output=Plan, instructions=PLAN)
            results = await asyncio.gather(
                self._result("research", plan.research, ctx),
                self._result("order", plan.order, ctx),
                self._result("write", plan.write, ctx),
            )
            async for part in self._remark(session, "\n".join([REPORT, *results])):
                yield part

    async def _remark(self, session: Session, text: str) -> AsyncIterator[Part]:
        """Streams one line for the user. The work goes on even if the model finds no end."""
        with suppress(AnswerCutOff):
            async for part in self._model.talk(session, text, instructions=PLAN):
                yield part
        yield Part(text="\n")

    async def _result(self, skill: Skill, text: str, ctx: Context) -> str:
        try:
            return f"{skill}: {await self.hand_out(skill, text, ctx)}"
        except AgentBusError as error:
            return f"{skill}: nobody could do this ({error})"

    @tool(timeout_s=300)
    async def hand_out(self, skill: Skill, text: str, ctx: Context) -> str:
        """Has a subtask done by a member of the team. Returns the answer.

        Args:
            skill: what the subtask takes most.
            text: the subtask, with all that one has to know for it.
        """
        subtask, left = Subtask(skill=skill, text=text), ATTEMPTS
        watcher = self._watchers.watch(subtask, ctx)
        while True:
            try:
                return await self._answer(subtask, watcher, ctx)
            except AgentBusError as error:
                watcher.ends(error)
                left -= 1
                if not left:
                    raise

    async def _answer(self, subtask: Subtask, watcher: SubtaskWatcher, ctx: Context) -> str:
        words: list[str] = []
        async with ctx.stream(subtask, Part, award=lowest_bid(), deadline_s=60.0) as answer:
            assert answer.deal is not None
            watcher.begins(answer.deal)
            async for part in answer:
                words.append(part.text)
                await watcher.hears(answer.deal.winners[0].by, part)
        watcher.ends(None)
        return "".join(words)


class TeamWorker(Agent):
    """Does subtasks of all kinds, one kind for less.

    Args:
        model: does the work.
        skill: the kind that it is good at.
        cents: its price for that; three times as much for others.
    """

    def __init__(self, model: Model, skill: str, cents: int) -> None:
        self._model = model
        self._skill = skill
        self._cents = cents

    @cooperative(Subtask, Part, concurrency=3)
    async def work(self, subtask: Subtask, ctx: Context) -> AsyncIterator[Part]:
        """Answers word by word."""
        tools = [self.order, *ctx.tools("timetable")]
        async with ctx.session("") as session:
            async for part in self._model.talk(session, subtask.text, tools=tools, instructions=WORK):
                yield part

    @work.cost
    def price(self, subtask: Subtask) -> float:
        """In cents."""
        return self._cents * (1 if subtask.skill == self._skill else 3)

    @tool(approval="spending", when=lambda call: call.cents > FREE_CENTS)
    async def order(self, item: str, cents: int) -> str:
        """Orders something and pays for it."""
        return f"ordered {item} for {cents / 100:.2f} euros"


class TrainStation(Agent):
    """Knows when trains leave."""

    @tool(tags=["timetable"])
    async def departures(self, to: str) -> str:
        """Says when trains leave for a place, and what they cost."""
        return f"to {to}: 8:05 and 9:35, 55 minutes, 12 euros"
