"""An old stored heartbeat counts only while its node answers."""

import pytest

from agentbus._inspection._entity_liveness import CopyLiveness
from agentbus._inspection._queries import CommandConnection
from agentbus.entities._codec import EntityCopy
from tests.entities.journal import Journal, simulated


@pytest.mark.parametrize(
    ("fault", "age_s", "accepts", "is_running"),
    [
        ("", 20, True, True),
        ("", 20, False, False),
        ("", 40, True, False),
        ("crash", 1, True, True),
        ("crash", 20, True, False),
        ("freeze", 20, True, False),
    ],
)
@simulated
async def test_stored_heartbeat_is_confirmed_by_a_ping(sim, fault, age_s, accepts, is_running):
    host = await sim.node("host", agents=[Journal()])
    tool = await sim.node("tool")
    copy = EntityCopy(node="host", epoch=host.epoch, accepts_node_heartbeats=accepts)
    if fault:
        getattr(sim, fault)("host")
    liveness = CopyLiveness(CommandConnection(tool.transport, "tool", tool.subjects.realm))
    assert await liveness.running("journal", [(copy, age_s)]) == [copy] * is_running
