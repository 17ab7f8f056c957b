"""An agent whose later release has saved a state can be rolled back."""

import time

import pytest

from agentbus import AgentBusError, Node
from agentbus.errors import ConfigurationError
from agentbus.storage import Bucket, CheckpointedAgent


class Diary(CheckpointedAgent):
    checkpoint_version = 2

    def __init__(self, text=b""):
        self.text = text

    def snapshot(self):
        return self.text

    def restore(self, state):
        self.text = state


class LaterDiary(Diary):
    checkpoint_version = 3


@pytest.mark.slow
@pytest.mark.parametrize(("converted", "text"), [(b"rain", b"rain"), (b"", b"")])
async def test_a_rollback_names_the_method_that_converts_or_drops_the_state(url, converted, text):
    class RolledBack(Diary):
        def downgrade_checkpoint(self, state, version):
            assert (state, version) == (b"RAIN", 3)
            return converted

    async with Node(url) as node:
        await node.add(LaterDiary(b"RAIN"), name="diary")
        await node.remove("diary")
        with pytest.raises(AgentBusError, match=r"Write downgrade_checkpoint\(self, state, version\)"):
            await node.add(Diary(), name="diary")
        diary = RolledBack()
        await node.add(diary, name="diary")
        assert diary.text == text


async def test_a_time_in_place_of_a_lifetime_is_refused(url):
    async with Node(url) as node:
        bucket = await Bucket.open(node.transport, "seats", realm="agentbus")
        with pytest.raises(ConfigurationError, match=r"ttl_s=.* is a time"):
            await bucket.put("seat", b"", ttl_s=int(time.time()) + 3)
