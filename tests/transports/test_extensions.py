"""A custom transport needs only the members of `Transport`, and agentbus declares all others that it uses."""

import re
from pathlib import Path
from typing import get_protocol_members

import pytest

import agentbus
from agentbus import Agent, Message, Node, on, rpc
from agentbus.storage import Bucket
from agentbus.transport import Transport
from agentbus.transports._extensions import TransportExtensions, extensions_of
from agentbus.transports.memory import MemoryBroker, MemoryTransport
from agentbus.transports.nats import NatsTransport
from harness.waiting import until

PROBE = re.compile(r'(?:get|has)attr\(\s*[\w.]*(?:transport|wire)[\w()]*,\s*"(\w+)"')


class Order(Message, package="tests.extensions"):
    item: str


class Shop(Agent):
    def __init__(self):
        self.items = []

    @on(Order, durable="shop")
    async def book(self, order, ctx):
        self.items.append(order.item)

    @rpc(Order, Order)
    async def echo(self, order, ctx):
        return order


class Workflow(Agent):
    @rpc(Order, Order, durable=True)
    async def run(self, order, ctx):
        return Order(item=await ctx.step("shout", shout, order.item))


async def shout(text: str) -> str:
    return text.upper()


class Wrapper:
    def __init__(self, inner):
        self._inner = inner

    def __getattr__(self, name):
        return getattr(self._inner, name)


def custom_transport(bases):
    """Return a transport that has exactly the members of `Transport`."""
    inner = MemoryTransport(MemoryBroker())
    members = {name: property(lambda _, name=name: getattr(inner, name)) for name in get_protocol_members(Transport)}
    return type("Custom", bases, members)()


@pytest.mark.parametrize("bases", [(), (Transport,)], ids=["structural", "subclass"])
async def test_custom_transport_carries_requests_events_and_buckets(bases):
    shop = Shop()
    async with Node(transport=custom_transport(bases), agents=[shop]) as node:
        assert (await node.request(Shop.echo, Order(item="tea"))).item == "tea"
        await node.publish(Order(item="rum"), durable=True, id="1")
        await until(lambda: shop.items == ["rum"])
        bucket = await Bucket.open(node.transport, "stock", realm="default")
        await bucket.put("tea", b"7")
        assert (await bucket.get("tea", confirmed=True)).value == b"7"
        assert node.statistics().storage_outages == 0


async def test_custom_transport_runs_a_durable_turn():
    async with Node(transport=custom_transport(()), agents={"shop": Workflow()}) as node:
        assert (await node.request(Order(item="tea"), Order, to="shop", timeout_s=60)).item == "TEA"


def test_forwarding_wrapper_keeps_the_extensions_of_its_transport():
    inner = NatsTransport("nats://unused.invalid", restricted=True, makes_streams=False)
    extensions = extensions_of(Wrapper(inner))
    assert (extensions.has_role, extensions.makes_streams) == (True, False)
    assert extensions.stream_metadata == inner.stream_metadata


def test_nats_transport_overrides_every_method_and_property():
    declared = {name: member for name, member in vars(TransportExtensions).items() if hasattr(member, "__get__")}
    inherited = [name for name, member in declared.items() if name[0] != "_" and getattr(NatsTransport, name) is member]
    assert inherited == []


def test_no_module_probes_a_transport_for_an_undeclared_member():
    sources = (path.read_text("utf-8") for path in Path(agentbus.__file__).parent.rglob("*.py"))
    probed = {name for source in sources for name in PROBE.findall(source)}
    assert probed == {"last_confirmed"}, "Declare the member in `TransportExtensions`, and use `extensions_of`."
