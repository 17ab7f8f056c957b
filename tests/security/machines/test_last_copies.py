"""Which messages of a stopped server may be absent from the cluster. One server stands for the cluster here."""

import shutil

import pytest

from agentbus.security.realm._last_copies import LastCopy, check_no_last_copy
from agentbus.testing import Cluster
from agentbus.transports.nats._snapshots import call, request
from agentbus.transports.nats._stream_configuration import trimmed
from harness.damaged_stores import lost_file, lost_records, stopped, zeroed_block
from tests.storage.backup.conftest import connected

pytestmark = pytest.mark.slow
KEYS = {"max_msgs_per_subject": 1}


async def store(transport, name, count):
    for number in range(count):
        await request(transport, f"{name}.{number}", b"x" * 2000)


async def create(server, streams):
    async with connected(server.url) as transport:
        for name, settings in streams.items():
            config = {"name": name, "subjects": [f"{name}.*"], "max_bytes": 100_000, **settings}  # with small blocks
            await call(transport, f"STREAM.CREATE.{name}", config)
            await store(transport, name, 40)
            await call(transport, f"STREAM.MSG.DELETE.{name}", {"seq": 3})


async def test_store_is_the_last_copy_wherever_the_cluster_has_lost_messages(tmp_path):
    losses = {
        "oldest": (lost_file, "the messages 1 to 15"),
        "middle": (lambda blocks: lost_file(blocks[1:]), "15 of the messages from number 16"),
        "newest": (lost_records, "the messages after number 31"),
        "keys": (lost_file, "values of 14 keys"),
        "whole": (lambda blocks: shutil.rmtree(blocks[0].parents[1]), "all messages"),
    }
    async with Cluster(1, folder=tmp_path) as server:
        await create(server, {name: KEYS if name == "keys" else {} for name in losses})
        async with stopped(server, 0):
            own = shutil.copytree(streams := next(tmp_path.rglob("streams")), tmp_path / "own")
            for name, (fault, _) in losses.items():
                (streams / name / "msgs/index.db").unlink()
                fault(sorted(streams.glob(f"{name}/msgs/*.blk")))
        async with connected(server.url) as cluster:
            await store(cluster, "oldest", 20)  # It has more messages than the stopped server, but is not full.
            for name, (_, missing) in losses.items():
                with pytest.raises(LastCopy, match=missing):
                    await check_no_last_copy(cluster, tmp_path, [own / name])


async def test_store_is_replaceable_if_limits_and_new_values_explain_the_difference(tmp_path):
    streams = {"size": {}, "lapped": {}, "count": {"max_msgs": 40}, "keys": KEYS, "age": {}, "damaged": {}}
    async with Cluster(1, folder=tmp_path) as server:
        await create(server, streams)
        async with stopped(server, 0):
            own = shutil.copytree(next(tmp_path.rglob("streams")), tmp_path / "own")
        zeroed_block(sorted(own.glob("damaged/msgs/*.blk")))
        async with connected(server.url) as cluster:
            for name, count in {"size": 20, "lapped": 70, "count": 5, "keys": 30}.items():
                await store(cluster, name, count)
            config = (await call(cluster, "STREAM.INFO.age"))["config"]
            await call(cluster, "STREAM.UPDATE.age", config | {"max_age": 10**8, "duplicate_window": 0})
            await check_no_last_copy(cluster, tmp_path, [own / name for name in streams])
            await call(cluster, "STREAM.MSG.DELETE.size", {"seq": 35})  # A deletion cannot be told from a loss.
            with pytest.raises(LastCopy):
                await check_no_last_copy(cluster, tmp_path, [own / "size"])


async def test_log_is_the_last_copy_unless_its_age_or_its_size_explains_a_trim(tmp_path):
    roomy = trimmed({"max_bytes": 10**7}, 3600)
    lost = {"oldest_log": roomy, "middle_log": roomy}
    explained = {"aged_log": trimmed(roomy, 1), "full_log": trimmed({}, 3600), "large_log": roomy, "large_content": {}}
    async with Cluster(1, folder=tmp_path) as server:
        await create(server, lost | explained | {"whole_log": roomy})
        async with stopped(server, 0):
            own = shutil.copytree(next(tmp_path.rglob("streams")), tmp_path / "own")
        async with connected(server.url) as cluster:
            logs = [name for name in explained if name.endswith("_log")]
            for name in "oldest_log", *logs:
                await call(cluster, f"STREAM.PURGE.{name}", {"seq": 36})
            await call(cluster, "STREAM.MSG.DELETE.middle_log", {"seq": 35})
            await check_no_last_copy(cluster, tmp_path, [own / name for name in (*logs, "whole_log")])
            for name in lost:
                with pytest.raises(LastCopy, match="events up to number 35"):
                    await check_no_last_copy(cluster, tmp_path, [own / name])
