"""With identities, a cluster still delivers to a stopped consumer. Those events must not wait for ``ack_wait_s``."""

import asyncio
from contextlib import AsyncExitStack

import pytest

from agentbus.transport import ConsumerSpec
from harness.waiting import until

from .test_write_isolation import LOG, connected


@pytest.mark.slow
@pytest.mark.sampled(1)
@pytest.mark.parametrize("end", ["stop", "resume", "close"])
async def test_events_for_an_abandoned_pull_request_are_returned(worlds, end):
    world, handled = worlds(servers=3), set()
    spec = ConsumerSpec(stream=LOG, name="clerks", filters=("plant.log.letter",), ack_wait_s=3600, max_in_flight=64)

    def handle(job):
        handled.add(job.body)
        job.ack()

    async with world.enroller(), AsyncExitStack() as stack:
        # One worker leaves each server, so two of them are not at the consumer's leader.
        staying, *leaving = [
            await stack.enter_async_context(connected(world.identity(f"n{number}"), f"tls://127.0.0.1:{port}"))
            for number, port in enumerate([world.ports[0], *world.ports[:3]])
        ]
        await staying.consume(spec, handle, timeout_s=60)
        for consumption in [await each.consume(spec, handle, timeout_s=60) for each in leaving]:
            if end != "close":
                getattr(consumption, end)()
        if end == "close":
            await asyncio.gather(*(each.close() for each in leaving))
        for number in range(12):
            await staying.store(spec.filters[0], b"%d" % number, message_id=str(number), timeout_s=60)
        await until(lambda: len(handled) == 12, within_s=20)
