"""A cluster keeps a stream whose upload was interrupted, and lists it as offline."""

import os
from contextlib import contextmanager
from types import SimpleNamespace

import pytest

from agentbus.storage import Bucket
from agentbus.storage._backup import _restoring, _uploading
from agentbus.testing import Cluster
from agentbus.transports._restore_check import RESTORING
from tests.storage.backup.conftest import back_up, connected, restore, streams_of


class Interrupted(Exception):
    pass


@contextmanager
def interrupt_after_a_chunk(_name, _size):
    def advance(_bytes):
        raise Interrupted

    yield advance


@pytest.mark.extended
@pytest.mark.timeout(300)
@pytest.mark.parametrize(
    "few", [pytest.param(100, id="one replica"), pytest.param(2, id="two replicas", marks=pytest.mark.extended)]
)
async def test_restore_on_a_cluster_can_be_repeated_after_half_an_upload(old, realm, file, few, monkeypatch):
    monkeypatch.setattr(_uploading, "FEW", few)
    async with connected(old.url) as transport:
        bucket = await Bucket.open(transport, "things", realm=realm)
        for key in "abcdefgh":
            await bucket.put(key, os.urandom(50_000))
    await back_up(old.url, realm, file)
    async with Cluster(3) as cluster:
        with pytest.raises(Interrupted):
            await restore(cluster.url, file, interrupt_after_a_chunk)
        await restore(cluster.url, file)
        assert (await streams_of(cluster.url, realm))[bucket.stream]["state"]["messages"] == 8


def log(backup_id="this", subject="shop.restoring.agentbus_shop_log.>"):
    return {"config": {"name": "agentbus_shop_log", "subjects": [subject], "metadata": {RESTORING: backup_id}}}


@pytest.mark.parametrize(
    ("online", "offline", "is_aborted"),
    [
        ([log()], "KV_shop_a", True),
        ([log()], "KV_shop_unsaved", False),
        ([log(backup_id="another")], "KV_shop_a", False),
        ([log(subject="shop.log.>")], "KV_shop_a", False),
        ([], "KV_shop_a", False),
    ],
)
async def test_offline_stream_is_deleted_only_during_its_own_restore(online, offline, is_aborted, monkeypatch):
    async def page(*_):
        return {"limit": 256, "total": len(online) + 1, "streams": online, "missing": [offline]}

    async def all_online(_):
        return online

    monkeypatch.setattr(_restoring, "call", page)
    monkeypatch.setattr(_restoring, "list_streams", all_online)
    backup = SimpleNamespace(
        id="this", origin=SimpleNamespace(realm="shop"), streams=[SimpleNamespace(name="KV_shop_a")]
    )
    assert await _restoring._existing_streams(None, backup) == (online, [offline] * is_aborted)
