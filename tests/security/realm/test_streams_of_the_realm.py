"""Which streams the enroller makes, and when. In virtual time: it tries again once a minute."""

from __future__ import annotations

import asyncio
import time
from dataclasses import replace
from pathlib import Path

import pytest

from agentbus import Node
from agentbus.errors import StorageFailed
from agentbus.security.enroller._service import ROOM_S, TICK_S, Enroller
from agentbus.transports._interface import StreamSpec
from agentbus.transports.memory._transport import MemoryTransport
from harness.realm_servers import World
from tests.virtual_loop import run_virtually


def test_the_stream_of_large_events_is_tried_again_after_a_failure_at_a_change(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    realm = World(tmp_path).realm
    tried: list[bool] = []
    ensure = MemoryTransport.ensure_stream

    async def ensure_stream(self: MemoryTransport, spec: StreamSpec, *, timeout_s: float = 5.0) -> None:
        if spec.name.endswith("_content"):
            tried.append(len(tried) != 1)
            if not tried[-1]:
                raise StorageFailed("a server is not there yet")
        await ensure(self, spec, timeout_s=timeout_s)

    async def without_thread(function, *arguments):  # Virtual time cannot wait for a thread.
        return function(*arguments)

    monkeypatch.setattr(asyncio, "to_thread", without_thread)
    monkeypatch.setattr(MemoryTransport, "ensure_stream", ensure_stream)

    async def scenario() -> None:
        async with Node("memory://", realm="plant", agents={"enroller": Enroller(realm.enroller)}):
            await asyncio.sleep(TICK_S)
            assert tried == [True]
            layout = realm.state.layout
            realm.change(replace(layout, buckets={**layout.buckets, "seats": ("{agent}.>",)}), int(time.time()))
            await asyncio.sleep(3 * ROOM_S)
            assert tried == [True, False, True]

    run_virtually(scenario())
