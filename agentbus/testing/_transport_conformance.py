"""The conformance kit, which tests any `Transport` against the guarantees of `agentbus.transport`.

A third-party transport can run the same checks as the NATS and in-memory transports::

    @pytest.mark.parametrize("check", CHECKS, ids=str)
    async def test_conformance(check: Check) -> None:
        await check.run(my_factory)

``await check_transport(my_factory)`` runs all checks at once. A violated guarantee raises an `AssertionError` that
names it. Each check uses its own subjects and streams, so checks can share a broker, and every wait has a deadline. The
streams, of at most 1 MiB each, are not deleted, so use a broker that is meant for tests.

This module also contains the checks of live messages and consumers during a broker outage.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

from .._concurrency._tasks import background
from ..errors import NotConnected
from ..transports._interface import Transport, TransportFactory
from ._conformance_consumers import JOBS
from ._conformance_fixtures import (
    BrokerControl,
    Check,
    CheckContext,
    is_linked,
    promise,
    refused,
    refused_async,
    require,
    send_until_taken,
)
from ._conformance_key_value import STORAGE, STORAGE_OUTAGE
from ._conformance_pub_sub import LIVE
from ._conformance_streams import STREAMS, ack, consume, consumer, store

LOST_S = 10.0
"""The time in seconds within which a transport must notice that its broker has stopped or restarted."""


async def broker_gone(ground: CheckContext, *links: Transport) -> None:
    """Stop the broker, and wait until all of `links` are disconnected."""
    await ground.broker.stop()
    for link in links:
        await ground.until(lambda link=link: not is_linked(link), "a stopped broker was not noticed", within_s=LOST_S)


async def broker_back(ground: CheckContext, *links: Transport) -> None:
    """Start the broker, and wait until all of `links` are connected."""
    await ground.broker.start()
    for link in links:
        await ground.until(lambda link=link: is_linked(link), "no link after the broker's restart", within_s=LOST_S)


@promise("while there is no link send and flush raise NotConnected at once, and nothing is sent later", deadline_s=30.0)
async def nothing_is_buffered(ground: CheckContext) -> None:
    sender, listener = await ground.link(), await ground.link()
    inbox, subject = ground.inbox(), ground.subject("news")
    await ground.listen(listener, subject, inbox)
    await broker_gone(ground, sender, listener)
    refused(lambda: sender.send(subject, b"lost"), NotConnected, "send without a link")
    await refused_async(sender.flush(timeout_s=1.0), NotConnected, "flush without a link")
    await broker_back(ground, listener)
    await send_until_taken(ground, sender, subject, b"after")
    await ground.settle(sender, listener)
    require(inbox.bodies == [b"after"], f"after the outage received {inbox.bodies}")


@promise("subscriptions, even those made while disconnected, are restored before connected is true", deadline_s=30.0)
async def subscriptions_outlive_the_link(ground: CheckContext) -> None:
    link = await ground.link()
    inbox, added, ended = ground.inbox(), ground.inbox(), ground.inbox()
    subject = ground.subject("news")
    await ground.listen(link, subject, inbox)
    subscription = await ground.listen(link, subject, ended)
    await broker_gone(ground, link)
    link.subscribe(subject, added)
    subscription.unsubscribe()
    await ground.broker.start()
    await send_until_taken(ground, link, subject, b"after")
    await ground.settle(link)
    require(inbox.bodies == [b"after"], f"the old subscription received {inbox.bodies}")
    require(added.bodies == [b"after"], f"the subscription made while disconnected received {added.bodies}")
    require(not ended.items, "the subscription ended while disconnected was restored")


@promise("stored messages survive the broker's restart, and consuming goes on", deadline_s=40.0)
async def consuming_goes_on(ground: CheckContext) -> None:
    link = await ground.link()
    stream, worker, subject = await ground.stream(link), ground.worker(), ground.subject("log", "a")
    await consume(ground, link, consumer(stream, ack_wait_s=2.0), worker)
    await store(link, subject, [b"1", b"2"])
    held = await worker.wait(2, "jobs before the outage")
    held[0].ack()
    await link.flush()
    await broker_gone(ground, link)
    worker.settle_next_with(ack)
    await broker_back(ground, link)
    await store(link, subject, [b"3"])
    await ground.until(lambda: {b"2", b"3"} <= set(worker.bodies[2:]), "jobs after the outage", within_s=20.0)


@promise("store retries until its timeout, across a reconnect, and stores once", deadline_s=40.0)
async def store_across_an_outage(ground: CheckContext) -> None:
    link = await ground.link()
    stream, worker, subject = await ground.stream(link), ground.worker(ack), ground.subject("log", "a")
    await broker_gone(ground, link)
    store = link.store(subject, b"one", message_id="m1", timeout_s=20.0)
    async with background(store, "conformance-store", expected=Exception) as storing:
        await asyncio.sleep(0)
        await ground.broker.start()
        stored = await storing
    require(stored.stream == stream.name, f"stored as {stored}")
    await consume(ground, link, consumer(stream), worker)
    await worker.wait(1, "the job that was stored across an outage", within_s=LOST_S)
    await ground.settle(link)
    require(worker.bodies == [b"one"], f"delivered {worker.bodies}")


OUTAGE: tuple[Check, ...] = (
    nothing_is_buffered,
    subscriptions_outlive_the_link,
    consuming_goes_on,
    store_across_an_outage,
)


CHECKS: Sequence[Check] = (*LIVE, *STREAMS, *JOBS, *STORAGE)
"""The basic checks of `check_transport`, which need only a factory."""

OUTAGE_CHECKS: Sequence[Check] = (*OUTAGE, *STORAGE_OUTAGE)
"""The conformance checks that stop and start the broker. Unlike `CHECKS`, they also need a `BrokerControl`."""


async def check_transport(
    factory: TransportFactory,
    *,
    broker: BrokerControl | None = None,
    checks: Sequence[Check] | None = None,
    patience_s: float = 5.0,
) -> None:
    """Test whether a transport keeps the guarantees that agentbus relies on.

    The checks run one after another.

    Args:
        factory: Returns a new transport that is connected to the same broker each time. The checks close it.
        broker: Stops and starts that broker.
        checks: The checks to run. The default is `CHECKS`, plus `OUTAGE_CHECKS` if `broker` is given.
        patience_s: Seconds to wait for each expected event.

    Raises:
        AssertionError: A guarantee is violated. The message names it and its check.
    """
    if checks is None:
        checks = CHECKS if broker is None else (*CHECKS, *OUTAGE_CHECKS)
    for check in checks:
        await check.run(factory, patience_s=patience_s, broker=broker)
