"""A planned stop loses no request that is travelling between two servers."""

import asyncio
from contextlib import suppress
from itertools import count

import pytest

from agentbus import Agent, Message, Node, rpc
from agentbus.entities import Entity
from agentbus.errors import NoResponders
from agentbus.storage import CheckpointedAgent
from agentbus.testing import Cluster
from agentbus.transports.nats import NatsTransport
from agentbus.transports.nats._subscriptions import NatsSubscription
from bench.delay import DelayingRelays
from harness.waiting import until

pytestmark = pytest.mark.slow


class Lookup(Message, package="tests.cluster_stops"):
    key: str


class Single(Agent):
    singleton = True

    @rpc(Lookup, Lookup)
    async def look_up(self, lookup, ctx):
        return lookup


class Saved(CheckpointedAgent):
    def snapshot(self):
        return Lookup()

    def restore(self, state):
        pass

    @rpc(Lookup, Lookup)
    async def look_up(self, lookup, ctx):
        return lookup


class Keyed(Entity):
    state = Lookup

    @rpc(Lookup, Lookup, key="key")
    async def look_up(self, lookup, ctx):
        return lookup


class DistantCluster(Cluster):
    async def start(self):
        self._relays = DelayingRelays(self._route_ports)
        self._relays.round_trip_s = 0.02
        await self._relays.start()
        await super().start(timeout_s=60)


async def until_reachable(caller, to):
    """A subscription needs time to reach the other servers."""
    while True:
        with suppress(NoResponders):
            return await caller.request(Lookup(key="first"), Lookup, to=to, timeout_s=30)


@pytest.mark.sampled(1)
@pytest.mark.parametrize("by_name", [True, False])
@pytest.mark.parametrize("kind", [Single, Saved, Keyed])
async def test_deployment_loses_no_request_without_an_id(kind, by_name):
    to = kind.__name__.lower() if by_name else None
    loop = asyncio.get_running_loop()
    keys = count()
    requests = []
    timer = None

    def send_steadily():
        """Callers that waited for each reply would leave no request on its way at the moment of the stop."""
        nonlocal timer
        request = caller.request(Lookup(key=str(next(keys))), Lookup, to=to, timeout_s=30)
        requests.append(asyncio.ensure_future(request))
        timer = loop.call_later(0.005, send_steadily)

    async with (
        DistantCluster() as cluster,
        Node(cluster.url_of(0), agents=[kind()]) as old,
        Node(cluster.url_of(2)) as caller,
    ):
        await until_reachable(caller, to)
        send_steadily()
        try:
            async with Node(cluster.url_of(1), agents=[kind()]):
                sent_before = len(requests)
                await until(lambda: len(requests) > sent_before + 20)  # All servers learn of the new subscriptions.
                await asyncio.wait(requests)
                await old.stop()
                timer.cancel()
                replies = await asyncio.gather(*requests, return_exceptions=True)
        finally:
            timer.cancel()
    assert [reply for reply in replies if not isinstance(reply, Lookup)] == []


async def stop(node):
    await node.stop()


async def remove(node):
    await node.remove("shop")


@pytest.mark.parametrize(("kind", "change"), [(Single, stop), (Single, remove), (Saved, stop)])
async def test_server_knows_the_new_member_of_a_group_before_the_old_member_leaves(kind, change, monkeypatch):
    """The request is lost only within a few microseconds, so this test checks the order of the steps instead."""
    confirmed = set()
    unconfirmed_replacements = []
    flush, drain = NatsTransport.flush, NatsSubscription.drain

    async def flush_and_confirm(transport, **options):
        sent = set(transport._interests.table.values())
        await flush(transport, **options)
        confirmed.update(sent)

    def check_and_drain(subscription):
        if subscription.queue in ("shop", "any"):
            group = [
                each for each in subscription._table.table.values() if getattr(each, "queue", "") == subscription.queue
            ]
            others = [each for each in group if each is not subscription]
            unconfirmed_replacements.append([each.subject for each in others if each not in confirmed])
        drain(subscription)

    monkeypatch.setattr(NatsTransport, "flush", flush_and_confirm)
    monkeypatch.setattr(NatsSubscription, "drain", check_and_drain)
    async with Cluster() as cluster, Node(cluster.url_of(0), agents={"shop": kind()}) as node:
        await change(node)
    assert unconfirmed_replacements
    assert not any(unconfirmed_replacements)
