"""A transaction's live event fails before the commit if its only subscribers are durable."""

import pytest
from google.protobuf.wrappers_pb2 import StringValue

from agentbus import NoResponders, rpc
from agentbus.entities import Entity
from agentbus.testing import Simulation
from tests.messaging.test_live_event_check import REMEDY, Alarm, Archive, Other


def test_live_event_without_a_live_subscriber_rolls_its_transaction_back():
    class Doors(Entity):
        state = StringValue

        @rpc(Alarm, StringValue, key="room")
        async def open(self, alarm, ctx):
            ctx.state.value = "open"
            await ctx.publish(alarm, topic="house.hall")
            return ctx.state

        @rpc(Other, StringValue, key="room")
        async def read(self, request, ctx):
            return ctx.state

    async def scenario(sim):
        node = await sim.node("host", agents=[Archive(), Doors()])
        with pytest.raises(NoResponders, match=REMEDY):
            await node.request(Alarm(room="hall"), StringValue, to="doors")
        assert (await node.request(Other(room="hall"), StringValue, to="doors")).value == ""

    Simulation(seed=1).run(scenario)
