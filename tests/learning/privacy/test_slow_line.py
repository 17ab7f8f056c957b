"""An encrypted sum crosses a slow line once."""

from contextlib import AsyncExitStack

import numpy as np
import pytest

from agentbus import Node
from agentbus.learning import Federation, homomorphic
from bench._harness.nats_server import NatsServer
from bench._harness.shaped_line import ShapedLine

from ..toys import Adds


@pytest.mark.slow
@pytest.mark.parametrize("mbit_per_s", [4, pytest.param(1, marks=pytest.mark.extended)])
async def test_encrypted_sum_is_not_repeated_while_it_is_in_transit(tmp_path, request, mbit_per_s):
    server = NatsServer(tmp_path).start()
    request.addfinalizer(server.stop)
    privacy = homomorphic()
    async with ShapedLine(server.port, mbit_per_s=mbit_per_s) as line, AsyncExitStack() as stack:
        line.up.bytes_per_s = 1e8
        for name, url in (("a", f"nats://127.0.0.1:{line.port}"), ("b", server.url)):  # The first learner decrypts.
            await stack.enter_async_context(Node(url, name=name, agents=[Adds(1)], content=tmp_path / name))
        node = await stack.enter_async_context(Node(server.url, content=tmp_path / "office"))
        federation = Federation(node, [np.zeros(200_000, "f4")], name="toys", enough=2, privacy=privacy)
        assert [done.counted async for done in federation.rounds(1)] == [("a", "b")]
        assert 3.3e6 < line.down.bytes < 4.5e6  # The model has 0.8 MB, and the sum has 2.8 MB.
