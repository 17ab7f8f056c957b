"""A stream is created although the server briefly cannot create its files, as happens just after a deletion."""

import asyncio
import shutil

import pytest

from agentbus.errors import StorageFailed
from agentbus.transports.nats import _jetstream
from agentbus.transports.nats._snapshots import call

from .test_nats_durable import STREAM


def open_stream(transport):
    return transport.ensure_stream(STREAM, timeout_s=60)


def create_as_a_restore_does(transport):
    return call(transport, "STREAM.CREATE.log", {"name": "log"})


@pytest.mark.parametrize("create", [open_stream, create_as_a_restore_does])
async def test_creation_is_repeated_after_a_single_failure(create, nats_server, connect, monkeypatch):
    monkeypatch.setattr(_jetstream, "STORE_CREATION_S", 60.0)
    streams = nats_server.folder / "js/jetstream/$G/streams"
    streams.mkdir(parents=True, exist_ok=True)
    (streams / "log").touch()  # The server fails once on this file, and then removes it.
    transport = await connect(nats_server.url)
    await create(transport)
    assert (await call(transport, "STREAM.NAMES"))["streams"] == ["log"]


@pytest.mark.parametrize("create", [open_stream, create_as_a_restore_does])
async def test_lasting_failure_is_reported_with_its_cause(create, nats_server, connect, monkeypatch):
    monkeypatch.setattr(_jetstream, "STORE_CREATION_S", 0.01)
    store = nats_server.folder / "js"
    shutil.rmtree(store)
    store.touch()
    transport = await connect(nats_server.url)
    with pytest.raises(StorageFailed, match="error creating store for stream"):
        async with asyncio.timeout(30):
            await create(transport)
