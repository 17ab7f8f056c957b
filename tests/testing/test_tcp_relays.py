"""A relay that stops while a client connects leaves no socket open."""

import asyncio
import socket

import pytest

from agentbus.testing._tcp_relays import HOST, close_listener


@pytest.mark.parametrize("iterations", [2, 3, 4])
def test_close_listener_hands_over_an_accepted_connection(iterations):
    served = []

    async def serve(reader, writer):
        served.append(writer)
        writer.transport.abort()

    async def scenario():
        listener = await asyncio.start_server(serve, HOST, 0)
        with socket.create_connection(listener.sockets[0].getsockname()):
            for _ in range(iterations):
                await asyncio.sleep(0)
            await close_listener(listener)
            assert len(served) == 1

    with asyncio.Runner(loop_factory=asyncio.SelectorEventLoop) as runner:
        runner.run(scenario())
