"""The agents: honest banks, a bank that poisons the model, and an inspector that records excluded banks."""

from __future__ import annotations

from dataclasses import replace

import numpy as np

from agentbus import Agent, Context, on
from agentbus.faults import LEFT_OUT, Fault
from agentbus.learning import Learner, Plan, Update, Weights

from ..logistic import Cases, gradients

RATE = 3.0
FORCE = 10
"""The factor by which the poisoner multiplies its update."""


class Bank(Learner):
    """Trains on its own payments, which never leave the bank."""

    def __init__(self, payments: Cases) -> None:
        self.payments = payments

    def fit(self, weights: Weights, plan: Plan) -> Update:
        """Run a few steps of gradient descent."""
        (model,) = weights
        for _ in range(plan["steps"]):
            model = model - RATE * gradients(model, self.payments).mean(0)
        return Update([model], len(self.payments))


class Accomplice(Bank):
    """Hides frauds by training as if there were none, and amplifying its update."""

    def __init__(self, payments: Cases) -> None:
        super().__init__(replace(payments, y=np.zeros(len(payments))))

    def fit(self, weights: Weights, plan: Plan) -> Update:
        """Return a poisoned update."""
        update = super().fit(weights, plan)
        return replace(update, weights=[weights[0] + FORCE * (update.weights[0] - weights[0])])


class Inspector(Agent):
    """Runs on the coordinator's node, and records the learners that are excluded repeatedly."""

    def __init__(self) -> None:
        self.reported: set[str] = set()

    @on(Fault, topic="{node}")
    async def hear(self, fault: Fault, ctx: Context) -> None:
        """Record a fault that this node has reported."""
        if fault.kind == LEFT_OUT and not fault.recovered:
            self.reported.add(fault.agent)
