"""A server ends the connection of a client for which too much waits, and does not say why: the client does."""

from __future__ import annotations

from agentbus.transports.nats._connection import MUCH
from harness.nats_server import NatsServer

from .conftest import Connect
from .nats_world import until


async def test_who_is_cut_off_while_much_comes_is_told_of_slow_consumers(
    nats_server: NatsServer, connect: Connect
) -> None:
    transport = await connect(nats_server.url)
    for octets, told in ((0, False), (MUCH + 1, True)):
        link = transport._links.link
        assert link is not None
        link.reader.octets += octets
        nats_server.restart()
        await until(lambda link=link: transport._links.link not in (None, link), "the next link")
        assert ("max_pending" in transport.statistics().last_error) is told
