"""The accuracy of a federation whose learners answer at different speeds."""

from __future__ import annotations

import time
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack
from typing import Any

from agentbus import Node
from agentbus.demos.learn import _digits_dataset as digits
from agentbus.learning import Federation, Learner, Plan, Update, Weights, median

from .._harness.broker import nats_server
from .._sides.learning import Digits
from .._sides.unequal_sites import unequal_parts
from .digits import Row, flower

ROUNDS = 10
IMAGES_PER_S = 250


class Slow(Digits):
    """Needs `delay_s` for each round."""

    def __init__(self, images: digits.Images, delay_s: float) -> None:
        super().__init__(images)
        self.delay_s = delay_s

    def fit(self, weights: Weights, plan: Plan) -> Update:
        time.sleep(self.delay_s)
        return super().fit(weights, plan)


class Poisoner(Learner):
    """Returns the negated weights at once."""

    federation = "digits"

    def fit(self, weights: Weights, plan: Plan) -> Update:
        return Update([-each for each in weights])


async def trained(learners: Sequence[Learner], rounds: int, **options: Any) -> float:
    """Return the accuracy on the test set, after a training with one node for each learner."""
    async with nats_server() as url, AsyncExitStack() as stack:
        for number, learner in enumerate(learners):
            await stack.enter_async_context(Node(url, name=f"c{number}", agents=[learner]))
        node = await stack.enter_async_context(Node(url, name="coordinator"))
        federation = Federation(node, digits.start("f8"), name="digits", **options)
        async for _ in federation.rounds(rounds):
            pass
        return digits.accuracy(federation.weights, digits.load("f8")[1])


async def unequal(quick: bool, rounds: int, python: str | None) -> AsyncIterator[Row]:
    """Five sites whose training time grows with their data."""
    count = 1 if quick else ROUNDS
    for title, options, required in (
        ("as in the guide", {}, "within 0.02 of Flower"),
        ("enough=3", {"enough": 3}, "within 0.02 of Flower"),
        ("enough=3, grace_s=1", {"enough": 3, "grace_s": 1}, ""),
    ):
        sites = [Slow(each, len(each.y) / IMAGES_PER_S) for each in unequal_parts()]
        yield f"accuracy on five unequal sites, {title}", f"{await trained(sites, count, **options):.3f}", required
    if python:
        weights, _ = await flower(python, count, "unequal")
        yield "the same with Flower", f"{digits.accuracy(weights, digits.load('f8')[1]):.3f}", ""


async def race(quick: bool, rounds: int, python: str | None) -> AsyncIterator[Row]:
    """Two poisoners answer before five honest learners, of which one is fast."""
    parts = digits.parts(digits.load("f8")[0], 5)
    for title, poisoners, grace_s, required in (
        ("no poisoners", 0, None, ""),
        ("two quick poisoners", 2, None, "within 0.05"),
        ("two quick poisoners and grace_s=1", 2, 1.0, ""),
    ):
        honest = [Slow(each, 2.0 if number else 0.2) for number, each in enumerate(parts)]
        learners = [*honest, *(Poisoner() for _ in range(poisoners))]
        found = await trained(learners, 1 if quick else 2 * ROUNDS, enough=3, rule=median(), grace_s=grace_s)
        yield f"accuracy of median() with enough=3, {title}", f"{found:.3f}", required
