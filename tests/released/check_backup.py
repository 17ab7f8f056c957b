"""A backup that the last release has written is restored by this version: ``make released``."""

from agentbus import Node
from agentbus.testing import Cluster
from bench._harness.waiting import until
from tests.cli.commands import finish, start
from tests.runtime.singletons.till import PlainTill, pay
from tests.storage.backup.conftest import restore

from .check_rollups import RELEASE


async def test_released_backup_is_restored_with_its_checkpoints_and_positions(tmp_path, tmp_path_factory):
    async with Cluster(1, folder=tmp_path_factory.mktemp("old")) as server, Node(server.url) as node:
        await node.add(till := PlainTill(), name="till")
        await pay(node, [1])
        await until(lambda: till.numbers)
        await node.remove("till")
        await pay(node, [2])
        words = ("-m", "agentbus", "backup", "file", "--url", server.url)
        ended = await finish(await start(*words, cwd=tmp_path, env=RELEASE))
        assert ended.status == 0, ended.err
    async with Cluster(1, folder=tmp_path_factory.mktemp("new")) as server:
        assert await restore(server.url, tmp_path / "file") == []
        async with Node(server.url, agents={"till": (till := PlainTill())}):
            await until(lambda: 2 in till.numbers)
    assert till.numbers == [1, 2]
