"""A shared model in a realm with identities, on a real nats-server."""

from __future__ import annotations

from pathlib import Path

import pytest

from agentbus.conversations import Model
from harness.realm_servers import World

from .world import Clerk, Lasting, Oracle, answer

pytestmark = pytest.mark.slow


async def test_members_of_a_realm_share_a_model(tmp_path: Path) -> None:
    world = World(tmp_path)
    world.start()
    try:
        async with (
            world.enroller(),
            world.node("host", {"model": Model(Oracle())}, names=("model",)),
            world.node("one", {"clerk": Clerk(), "lasting": Lasting()}, names=("clerk", "lasting")),
            world.node("client", {}, names=()) as client,
        ):
            assert await answer(client) == "we (3) have (3) 17 (3) "
            assert await answer(client, to="lasting") == "we (6) have (6) 17 (6) "
    finally:
        world.stop()
