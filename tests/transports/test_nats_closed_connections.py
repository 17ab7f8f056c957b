"""A closed connection is freed without the garbage collector, which rarely scans old objects."""

import asyncio
import gc
import weakref

import pytest

from agentbus.transports.nats import NatsTransport
from harness.waiting import until
from tests.event_loops import LOOP_FACTORIES

from .test_nats_security import authority as authority  # noqa: PLC0414 - a fixture
from .test_nats_security import tls_block, trusting


@pytest.fixture
def without_collector():
    gc.disable()
    yield
    gc.enable()


def references(link):
    return [weakref.ref(link), weakref.ref(link._wire.get_extra_info("ssl_object"))]


@pytest.mark.slow
@pytest.mark.usefixtures("without_collector")
@pytest.mark.parametrize("loop", LOOP_FACTORIES)
def test_connection_is_freed_after_a_renewal_a_loss_and_a_close(nats_servers, authority, loop):
    server = nats_servers(extra=tls_block(authority)).start()

    async def freed(weak):
        await until(lambda: not any(each() for each in weak), within_s=20)

    async def program():
        transport = NatsTransport(f"tls://{server.where}", tls=trusting(authority))
        links = transport._links
        await transport.connect(timeout_s=30)
        try:
            renewed = references(links.link)
            await transport.renew(timeout_s=30)
            renewed.append(weakref.ref(links.handover))
            await transport.renew(timeout_s=30)  # closes the first connection early
            await freed(renewed)
            lost = references(links.link)
            links.link.lose("the network has failed")
            await until(lambda: transport.connected)
            await freed(lost)
            async with transport._visit(await links.endpoint(30), 30) as visit:
                closed = references(visit.wire._links.link)
            await freed(closed)
        finally:
            await transport.close()

    with asyncio.Runner(loop_factory=loop) as runner:
        runner.run(program())
