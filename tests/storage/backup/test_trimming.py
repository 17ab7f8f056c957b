"""A backup has the events that are finished while it runs, or reports that it is incomplete."""

import pytest

from agentbus import Node, StreamLimits
from agentbus.messaging._durable._trimming._trimmer import Trimmer
from agentbus.storage._backup import _saving
from agentbus.storage._backup._file import DamagedData
from harness.waiting import poll_until, until
from tests.runtime.test_retention import billing, offer
from tests.runtime.test_retention_on_nats import LARGE

from .conftest import back_up, restore

pytestmark = pytest.mark.slow
LIMITS = StreamLimits(max_bytes=1 << 20)


async def back_up_under_load(url, realm, file, monkeypatch, count, size, before="log"):
    """Finish some events after the readers' positions are saved, and trim before a stream is saved."""
    handled = []

    async def finish_events():
        assert (await offer(node, range(count), size))[1] is None
        await until(lambda: len(handled) == count)
        await poll_until(is_acknowledged)

    async def is_acknowledged():
        return not (await node.transport.consumer_position(node.streams.log, "billing--retention-Order")).unsettled

    async def save_late(transport, config, *rest, save=_saving._save_with_retries):
        if config["name"] == f"agentbus_{realm}_{before}":
            await finish_events()
            trimmer = Trimmer(node.transport, realm, None)
            await trimmer.trim(await trimmer.read_states(), {})
        return await save(transport, config, *rest)

    monkeypatch.setattr(_saving, "_save_with_retries", save_late)
    async with Node(url, realm=realm, agents=[billing(handled)], durable=LIMITS) as node:
        await node.streams.ensure_content()
        await back_up(url, realm, file)
        trimmer = Trimmer(node.transport, realm, None)
        await trimmer.trim(await trimmer.read_states(), {})
        return (await node.transport.stream_state(node.streams.log)).messages


@pytest.mark.usefixtures("whole_log")
async def test_log_postpones_its_removals_until_the_backup_has_ended(old, new, realm, file, monkeypatch):
    assert await back_up_under_load(old.url, realm, file, monkeypatch, 41, 20_000) < 41
    await restore(new.url, file)
    handled = []
    async with Node(new.url, realm=realm, agents=[billing(handled)], durable=LIMITS):
        await until(lambda: 40 in handled)
    assert sorted(handled) == [*range(41)]


@pytest.mark.parametrize(("count", "size", "before"), [(80, 20_000, "log"), (6, LARGE, "log"), (6, LARGE, "content")])
async def test_backup_is_incomplete_if_publishers_need_the_room(old, realm, file, monkeypatch, count, size, before):
    with pytest.raises(DamagedData, match="ran out of room"):
        await back_up_under_load(old.url, realm, file, monkeypatch, count, size, before)
