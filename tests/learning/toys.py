"""Small learners for tests."""

from contextlib import aclosing

import numpy as np

from agentbus.learning import Learner, Update
from agentbus.testing import Simulation


class Adds(Learner):
    """Adds its number to all weights. `odd` is what else it does."""

    federation = "toys"

    def __init__(self, number, odd="", takes_s=0.01):
        self.number = number
        self.odd = odd
        self.takes_s = takes_s
        self.seen = []

    def fit(self, weights, plan):
        self.seen.append((plan.number, dict(plan)))
        new = [each + self.number for each in weights]
        match self.odd:
            case "nan":
                new[0][0] = np.nan
            case "shape":
                new[0] = new[0][:-1]
            case "text":
                return "no model"
            case "raise":
                raise ZeroDivisionError("no data")
            case "in place":
                for each in weights:
                    np.add(each, self.number, out=each)
                new = weights
        return Update(new, samples=self.number, metrics={"loss": 1.0 / self.number})


class Judges(Adds):
    """Evaluates, too."""

    def evaluate(self, weights, plan):
        return {"first": float(weights[0].flat[0])}


def simulate(learners, work, seed=1, logged=None):
    """Return the result of `work(sim, node)`, where each learner runs on a node of its own name.

    The list `logged` receives the log messages.
    """

    async def scenario(sim):
        for name, learner in learners.items():
            await sim.node(name, agents=[learner])
        return await work(sim, await sim.node("coordinator"))

    simulation = Simulation(seed=seed)
    result = simulation.run(scenario)
    if logged is not None:
        logged += [entry["event"] for entry in simulation.logs]
    return result


async def numbers(federation, count, **plan):
    """Run one call of `rounds` to its end, and return the numbers of its rounds."""
    return [done.number async for done in federation.rounds(count, **plan)]


async def interrupt(federation, count, after, **plan):
    """Start one call of `rounds`, and leave its run unfinished after this round."""
    async with aclosing(federation.rounds(count, **plan)) as rounds:
        async for done in rounds:
            if done.number == after:
                return
