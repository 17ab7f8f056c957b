"""A transport forgets the subjects of short-lived keys, so that a quiet node does not grow for hours."""

import pytest

from agentbus.storage import Bucket, Delete, Put
from agentbus.transports.nats import NatsTransport, _restore_detection, _transport
from harness.nats_server import NatsServer


@pytest.fixture
def clock(monkeypatch):
    now = [0.0]
    for module in (_restore_detection, _transport):
        monkeypatch.setattr(module, "monotonic", lambda: now[0])
    return now


@pytest.fixture
async def link(tmp_path, clock):
    server = NatsServer(tmp_path).start()
    link = NatsTransport(server.url)
    await link.connect()
    yield link
    await link.close()
    server.kill()


def keys_in(subjects):
    return {subject.rpartition(".")[2] for subject in subjects if subject.startswith("$KV.")}


async def test_only_expired_and_deleted_keys_are_forgotten(link, clock):
    bucket = await Bucket.open(link, "seats", realm="agentbus")
    await bucket.put("expired", b"", ttl_s=60)
    await bucket.put("renewed", b"", ttl_s=60)
    await bucket.put("renewed", b"", ttl_s=600)
    await bucket.commit([Put("kept", b""), Put("batched", b"", ttl_s=60), Delete("deleted")])
    clock[0] += 61
    await bucket.put("new", b"", ttl_s=60)
    assert keys_in(link._restores._last) == {"renewed", "kept", "new"}
    assert keys_in(link._heads) == {"new"}
