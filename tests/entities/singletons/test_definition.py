"""Agents whose methods belong to no module."""

import pytest
from google.protobuf.wrappers_pb2 import Int64Value

from agentbus.testing import Simulation

SOURCE = """
from google.protobuf.wrappers_pb2 import Int64Value

from agentbus import Agent, on_start, rpc
from agentbus.storage import CheckpointedAgent

class Counter(BASE):
    singleton = IS_SINGLETON
    count = 0

    def snapshot(self):
        return b"%d" % self.count

    def restore(self, state):
        self.count = int(state)

    @on_start
    async def begin(self, ctx):
        pass

    @rpc(Int64Value, Int64Value)
    async def add(self, amount, ctx):
        self.count += amount.value
        return Int64Value(value=self.count)
"""


@pytest.mark.parametrize("is_singleton", [False, True])
@pytest.mark.parametrize("base", ["CheckpointedAgent", "Agent"])
def test_agent_can_be_defined_by_exec_without_a_module_name(base, is_singleton):
    names = {"IS_SINGLETON": is_singleton}
    exec(SOURCE.replace("BASE", base), names)

    async def scenario(sim):
        node = await sim.node("a", agents=[names["Counter"]()], middleware=[lambda handler: handler])
        assert (await node.request(Int64Value(value=2), Int64Value)).value == 2

    Simulation(1).run(scenario)
