"""A copy of 0.4.0 shares the keys until the first series is set: ``make released``."""

from agentbus import Node
from agentbus.entities._model import partition_of
from agentbus.entities._releases._entries import SERIES
from agentbus.testing import Cluster
from bench._harness.machine_fleet import eventually
from tests.cli.commands import agentbus
from tests.entities import journal
from tests.entities.journal import lines, status
from tests.entities.test_series import Billing, series

from .check_entity_releases import released_copy

PROGRAM = f"""
import asyncio, runpy, sys
from agentbus import Node

async def main():
    async with Node(sys.argv[1], name="released", agents=[runpy.run_path({journal.__file__!r})["Journal"]()]):
        print("started", flush=True)
        await asyncio.to_thread(sys.stdin.read)

asyncio.run(main())
"""


async def test_first_series_excludes_a_released_copy_until_it_is_discarded(tmp_path):
    async def holds(count):
        return len(status(new).partitions) == count

    async with Cluster(1) as cluster, released_copy(tmp_path, cluster.url, PROGRAM, "9c994d1a"):
        link = f"--url={cluster.url}"
        async with Node(cluster.url, agents={"journal": Billing([], start=series(cron="0 0 29 2 *"))}) as new:
            await eventually(lambda: holds(8))
            key = next(key for key in map(str, range(999)) if partition_of(key) in status(new).partitions)
            await lines(new, key, "start", timeout_s=60)
            await eventually(lambda: holds(16))
        assert '"cron": "0 0 29 2 *", "timezone": "UTC"' in (await agentbus("entity", "show", "journal", key, link)).out
        command = "entity", "rm-type", "journal", SERIES, link
        assert "would end each repeating reminder" in (await agentbus(*command)).err
        await eventually(lambda: agentbus(*command, "--discard"), lambda ended: ended.status == 0)
        async with Node(cluster.url) as web:
            assert await lines(web, key, timeout_s=60) == ["start"]
