"""Three unequal machines that bid to label texts, each with its own policy. Their costs are in seconds."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from agentbus import Agent, Context, competitive, cooperative, hybrid

from .messages import Classify, Label

type Model = Callable[[str], tuple[str, float]]
"""Returns the label of a text, and its score."""


class Classifier(Agent):
    takes_s: float
    """The delay that stands for this machine's speed."""

    def __init__(self, model: Model) -> None:
        self.model = model

    async def label(self, job: Classify, ctx: Context) -> Label:
        name, score = await ctx.work(self.model, job.text)
        await asyncio.sleep(self.takes_s)
        return Label(name=name, score=score)


class Own(Classifier):
    """Our own machine bids its cost."""

    takes_s = 0.05

    @cooperative(Classify, Label)
    async def classify(self, job: Classify, ctx: Context) -> Label:
        return await self.label(job, ctx)

    @classify.cost
    def cost(self, job: Classify) -> float:
        return self.takes_s


class Rented(Classifier):
    """A rented machine adds a markup that follows the market."""

    takes_s = 0.1

    @competitive(Classify, Label)
    async def classify(self, job: Classify, ctx: Context) -> Label:
        return await self.label(job, ctx)

    @classify.cost
    def cost(self, job: Classify) -> float:
        return self.takes_s


class Partner(Classifier):
    """A partner's machine adds half of such a markup."""

    takes_s = 0.2

    @hybrid(Classify, Label, weight=0.5)
    async def classify(self, job: Classify, ctx: Context) -> Label:
        return await self.label(job, ctx)

    @classify.cost
    def cost(self, job: Classify) -> float:
        return self.takes_s
