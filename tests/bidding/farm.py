"""Workers that record each start of a job, for the tests of moves, failures and overload."""

import asyncio
from collections import Counter
from inspect import Signature, signature

from agentbus import Agent, Message, Supervision, hybrid
from agentbus.testing import Simulation


class Chore(Message, package="farm"):
    number: int
    size: float
    photo: bytes


class Farm:
    """`runs` holds the node and the number of each job that has started. `work` can replace the handlers' sleep."""

    def __init__(self, sim):
        self.sim = sim
        self.runs = []
        self.hands = {}
        self.quotes = 0
        self.work = None
        self.buyer = None

    async def add(self, name, cost=1.0, *, takes_s=1.0, weight=0.0, streams=False, others=None, **options):
        """Start a worker. `cost` is a number, or a function of the job. `others` are further agents of its node."""
        farm = self

        async def do(self, job, ctx):
            farm.runs.append((name, job.number))
            await (farm.work(job, name) if farm.work else asyncio.sleep(takes_s * job.size))
            return job

        async def do_in_chunks(self, job, ctx):
            yield await do(self, job, ctx)

        do.__name__ = do_in_chunks.__name__ = "work"

        class Hand(Agent):
            supervision = Supervision(on_failure="resume")
            work = hybrid(Chore, Chore, weight=weight, **options)(do_in_chunks if streams else do)

            @work.cost
            def price(self, job):
                farm.quotes += 1
                return cost(job) if callable(cost) else cost

        self.hands[name] = Hand
        self.buyer = self.buyer or await self.sim.node("buyer")
        return await self.sim.node(name, agents={name: Hand(), **(others or {})})

    def offer(self, number=0, size=1.0, photo=b"", **options):
        options = {"deadline_s": 600, **options}
        return asyncio.create_task(self.buyer.negotiate(Chore(number=number, size=size, photo=photo), Chore, **options))

    def batch(self, count, **options):
        return asyncio.gather(*(self.offer(number, **options) for number in range(count)))

    def shares(self):
        """Return the number of jobs of each worker, and check that no job has started twice."""
        assert len({number for _, number in self.runs}) == len(self.runs)
        return Counter(node for node, _ in self.runs)


def on_a_farm(scenario):
    """Turn a coroutine function, whose first parameter is a `Farm`, into a simulated test."""

    def test(**arguments):
        Simulation(1).run(lambda sim: scenario(Farm(sim), **arguments))

    test.__signature__ = Signature(list(signature(scenario).parameters.values())[1:])
    return test
