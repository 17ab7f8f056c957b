"""The core finds endangered readers without the help of a tool."""

from agentbus import StreamLimits, _upward
from agentbus._readers._homes import Home, StoredAgents
from agentbus._readers._positions import LogReaders
from tests.entities.journal import Journal, note, simulated
from tests.lowlevel.test_core_boundary import TOOLS


def test_core_reaches_no_tool_through_upward():
    assert not {part for module in _upward._EXPORTS for part in module.split(".")[1:2]} & TOOLS


@simulated
async def test_stopped_entity_is_endangered_when_its_events_nearly_fill_the_log(sim):
    limits = StreamLimits(max_messages=100)
    await sim.node("host", agents=[Journal()], durable=limits)
    await sim.stop("host")
    node = await sim.node("a", durable=limits)
    realm = node.subjects.realm
    readers = LogReaders(node.transport, realm, 5)
    positions, _ = await readers.in_buckets(StoredAgents([Home(realm, "journal")]))
    for events, endangered in ((5, []), (90, ["journal"])):
        for _ in range(events):
            await note(node, "k", "waiting")
        assert [each.name for each in await readers.judge(positions)] == endangered
