"""Runs federated training for the examples, with one node per learner, and shows the progress."""

from __future__ import annotations

from collections import Counter
from collections.abc import AsyncGenerator, Callable, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass, field
from typing import Any
from uuid import uuid4

import numpy as np
from rich.console import Console
from rich.markup import escape

from agentbus import Agent, Node
from agentbus.learning import Done, Federation, Learner
from agentbus.membership import Membership

from .logistic import Array, Score

ROUNDS = 20
TOLD = 10
"""The number of rounds between progress lines that stay on the screen."""


@dataclass(slots=True)
class Course:
    """The history of a training run.

    Attributes:
        scores: the model's scores after each round.
        left_out: the number of rounds in which each learner was excluded.
    """

    scores: list[Score] = field(default_factory=list[Score])
    left_out: Counter[str] = field(default_factory=Counter[str])


class Sites:
    """The learners' nodes and the coordinator's node."""

    def __init__(self, nodes: Mapping[str, Node], coordinator: Node, console: Console) -> None:
        self._nodes = nodes
        self._coordinator = coordinator
        self._console = console

    async def train(
        self,
        title: str,
        learners: Mapping[str, Learner],
        features: int,
        judge: Callable[[Array], Score],
        *,
        plan: Mapping[str, Any],
        **options: Any,
    ) -> Course:
        """Train a new model for `ROUNDS` rounds.

        Args:
            title: the label for the progress output.
            learners: the learners, by node name.
            features: the number of weights.
            judge: evaluates the model after each round.
            plan: the settings that are sent to the learners.
            options: further arguments for `Federation`.
        """
        federated = f"training-{uuid4().hex}"  # a reused name would resume an interrupted run
        for name, learner in learners.items():
            learner.federation = federated
            await self._nodes[name].add(learner)
        federation = Federation(
            self._coordinator, [np.zeros(features)], name=federated, enough=len(learners), **options
        )
        course = Course()
        with self._console.status(escape(title)) as status:
            async for done in federation.rounds(ROUNDS, **plan):
                course.scores.append(judge(federation.weights[0]))
                course.left_out.update(done.left_out.keys())
                line = escape(f"{title}: {_told(done, course.scores[-1])}")
                status.update(line)
                if done.number % TOLD == 0:
                    self._console.print(line, highlight=False, soft_wrap=True)
        for name in learners:
            await self._nodes[name].remove(name)
        return course


@asynccontextmanager
async def sites(
    url: str | None, realm: str, names: Sequence[str], console: Console, *agents: Agent
) -> AsyncGenerator[Sites]:
    """Start the nodes. `agents` are additional agents for the coordinator's node."""
    async with AsyncExitStack() as stack:
        nodes = {
            name: await stack.enter_async_context(Node(url, realm=realm, name=name, agents=[Membership()]))
            for name in names
        }
        coordinator = Node(url, realm=realm, name="coordinator", agents=[Membership(), *agents])
        yield Sites(nodes, await stack.enter_async_context(coordinator), console)


def _told(done: Done, score: Score) -> str:
    left_out = ", ".join(f"{name} ({done.details.get(name, why)})" for name, why in done.left_out.items())
    return f"round {done.number}: {score}; counted {', '.join(done.counted)}; left out {left_out or 'nobody'}"
