"""A district, which predicts its demand for heating from the outdoor temperature."""

from __future__ import annotations

from random import Random
from statistics import fmean, linear_regression

from agentbus import Context, Message, rpc
from agentbus.security import KeyPair
from agentbus.votes import Charter, Decision, Voter, enacts, votes


class UseModel(Message, package="city"):
    version: int = 0
    slope: float = 0.0
    intercept: float = 0.0


class Rollback(Message, package="city"):
    version: int = 0


class Train(Message, package="city"):
    pass


class District(Voter):
    """Keeps its measurements to itself, and shares only fitted models and votes."""

    def __init__(self, charter: Charter, key: KeyPair, seed: int) -> None:
        super().__init__(charter, key)
        self.models = [UseModel(version=0, intercept=50.0)]
        self._rng = Random(seed)
        self.measure(slope=-3.0)

    def measure(self, slope: float) -> None:
        """Generate new measurements: 200 days for training, and 100 days for trying a model."""
        temperatures = [self._rng.uniform(-10, 15) for _ in range(300)]
        days = [(celsius, 60 + slope * celsius + self._rng.gauss(0, 3)) for celsius in temperatures]
        self._training, self._trial = days[:200], days[200:]

    def error(self, model: UseModel) -> float:
        """Return the model's mean absolute error on this district's data, in MWh."""
        return fmean(abs(model.intercept + model.slope * celsius - demand) for celsius, demand in self._trial)

    @rpc(Train, UseModel)
    async def train(self, request: Train, ctx: Context) -> UseModel:
        fitted = linear_regression([day[0] for day in self._training], [day[1] for day in self._training])
        return UseModel(slope=fitted.slope, intercept=fitted.intercept)

    @votes(UseModel)
    async def opinion(self, proposal: UseModel, ctx: Context) -> bool:
        return self.error(proposal) < self.error(self.models[-1])

    @votes(Rollback)
    async def regret(self, proposal: Rollback, ctx: Context) -> bool | None:
        if len(self.models) < 2 or proposal.version != self.models[-1].version:
            return None
        return self.error(self.models[-1]) > self.error(self.models[-2])

    @enacts(UseModel, replay=True)
    async def switch(self, decision: Decision[UseModel], ctx: Context) -> None:
        self.models.append(decision.value)

    @enacts(Rollback, replay=True)
    async def roll_back(self, decision: Decision[Rollback], ctx: Context) -> None:
        if len(self.models) > 1 and self.models[-1].version == decision.value.version:
            self.models.pop()
