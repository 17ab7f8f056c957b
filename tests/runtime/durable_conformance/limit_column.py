"""The column about `limit`: each kind of work waits for a limit that two workers share, and then runs once."""

from itertools import pairwise

from agentbus import AgentBusError
from agentbus.middleware import limit
from agentbus.security.approvals import Approvals
from tests.security.approvals.world import ANNA

from .columns import Column, Outcome
from .fleet import Task
from .middleware_columns import Trial
from .middleware_kinds import ROWS

PERIOD_S = 4.5
NAMES = ("first", "second", "third")


class LimitTrial(Trial):
    def __init__(self, sim, kind):
        super().__init__(sim, kind)
        self.starts = []

    async def handle(self, task, ctx):
        self.starts.append((task.key, self.sim.now()))

    async def run(self):
        self.client = await self.sim.node("client")
        for name in "one", "two":
            agents = {"worker": self.kind.define(Task, self.handle, middleware=(limit(1, PERIOD_S),))()}
            if agents["worker"].behaviors.needs:
                agents["approvals"] = Approvals(approvers=[ANNA.public])
            await self.sim.node(name, agents=agents)
        results = [await self._send(name, settle_s=0.1) for name in NAMES]
        await self.sim.sleep(2 * len(NAMES) * PERIOD_S)
        if any(isinstance(each, AgentBusError) for each in results) or len(self.starts) < len(NAMES):
            return Outcome.FAILED
        assert all(later - earlier > PERIOD_S - 0.1 for (_, earlier), (_, later) in pairwise(self.starts))
        return Outcome.DONE if len(self.starts) == len(NAMES) else Outcome.REPEATED


async def limit_waits(fleet):
    return await LimitTrial(fleet.sim, fleet.row.kind).run()


limit_waits = Column(limit_waits, None, Outcome.DONE, tuple(ROWS))
