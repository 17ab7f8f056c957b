"""The agents of the team.

The planner streams one sentence before the plan and one after the results, so that even a slow model shows progress.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import suppress
from typing import Literal, Protocol

from pydantic import BaseModel, Field

from agentbus import Agent, AgentBusError, Context, Message, cooperative, lowest_bid, rpc
from agentbus.bidding._awarded_jobs import Deal
from agentbus.conversations import Ask, Model, Part, Session, tool
from agentbus.errors import AnswerCutOff

type Skill = Literal["research", "order", "write"]

PLAN = "You lead a team of three. One member does research, one orders something, and one writes. Be brief."
ANNOUNCE = "Say in one sentence how the team will do this task:"
SPLIT = "Give each member one subtask. They work at the same time, and each sees only its own subtask."
REPORT = "Say in one sentence what is ready. These are the results:"
WORK = "You are a member of a team. Do your subtask, with your tools where they help. Answer in at most 50 words."
ATTEMPTS = 5
"""How many times the planner tries to get a subtask answered."""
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
        """Record that a worker has started to answer."""
        ...

    async def hears(self, worker: str, part: Part) -> None:
        """Record a chunk of the worker's answer."""
        ...

    def ends(self, error: AgentBusError | None) -> None:
        """Record that the answer is complete, or was interrupted by `error`."""
        ...


class WatcherFactory(Protocol):
    """Creates a watcher for each subtask of the planner."""

    def watch(self, subtask: Subtask, ctx: Context) -> SubtaskWatcher:
        """Return the watcher for a new subtask."""
        ...


class Planner(Agent):
    """Splits a task into subtasks, and awards each to the cheapest worker.

    Args:
        model: splits the task.
        watchers: receive all answers as they are streamed.
    """

    reads_history = True

    def __init__(self, model: Model, watchers: WatcherFactory) -> None:
        self._model = model
        self._watchers = watchers

    @rpc(Ask, Part)
    async def plan(self, ask: Ask, ctx: Context) -> AsyncIterator[Part]:
        """Plan a task, delegate its subtasks, and summarize the results."""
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
        """Stream one line for the user. The work continues even if the model's reply is cut off."""
        with suppress(AnswerCutOff):
            async for part in self._model.talk(session, text, instructions=PLAN):
                yield part
        yield Part(text="\n")

    async def _result(self, skill: Skill, text: str, ctx: Context) -> str:
        try:
            return f"{skill}: {await self.hand_out(skill, text, ctx)}"
        except AgentBusError as error:
            return f"{skill}: no worker could do this ({error})"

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
    """Does subtasks of every kind, and bids less for its own skill.

    Args:
        model: does the work.
        skill: the kind of subtask that it is good at.
        cents: its price for that kind. Other kinds cost three times as much.
    """

    def __init__(self, model: Model, skill: str, cents: int) -> None:
        self._model = model
        self._skill = skill
        self._cents = cents

    @cooperative(Subtask, Part, concurrency=3)
    async def work(self, subtask: Subtask, ctx: Context) -> AsyncIterator[Part]:
        """Stream the answer to a subtask."""
        tools = [self.order, *ctx.tools("timetable")]
        async with ctx.session("") as session:
            async for part in self._model.talk(session, subtask.text, tools=tools, instructions=WORK):
                yield part

    @work.cost
    def price(self, subtask: Subtask) -> float:
        """Return the bid in cents."""
        return self._cents * (1 if subtask.skill == self._skill else 3)

    @tool(approval="spending", when=lambda call: call.cents > FREE_CENTS)
    async def order(self, item: str, cents: int) -> str:
        """Orders something and pays for it."""
        return f"ordered {item} for {cents / 100:.2f} euros"


class TrainStation(Agent):
    """Provides the train timetable as a tool."""

    @tool(tags=["timetable"])
    async def departures(self, to: str) -> str:
        """Says when trains leave for a place, and what they cost."""
        return f"to {to}: 8:05 and 9:35, 55 minutes, 12 euros"
