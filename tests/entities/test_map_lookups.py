"""A read-only request may look up a missing map key, but may not change a value."""

import pytest

from agentbus import AgentBusError, Message, rpc
from agentbus.entities import Entity, _changes

from .journal import Read, simulated


class Shelf(Message, package="lookups"):
    counts: dict[str, int]


class Stock(Message, package="lookups"):
    names: dict[int, str]
    main: Shelf
    rooms: dict[str, Shelf]
    rows: list[Shelf]


LOOKUPS = {
    "map": lambda stock: stock.names[7],
    "unset message": lambda stock: stock.main.counts["tea"],
    "new message in a map": lambda stock: stock.rooms["attic"].counts["tea"],
    "stored message in a map": lambda stock: stock.rooms["cellar"].counts["tea"],
    "list": lambda stock: stock.rows[0].counts["tea"],
}
CHANGES = {
    "add": lambda stock: stock.rooms["attic"].counts.update(tea=1),
    "reset": lambda stock: stock.names.update({1: ""}),
    "remove": lambda stock: stock.rooms.clear(),
    "append": lambda stock: stock.rows.append(Shelf()),
}


class Stores(Entity):
    state = Stock

    @rpc(Stock, Stock, key=lambda _: "k")
    async def fill(self, stock, ctx):
        ctx.state = stock
        return stock

    @rpc(Read, Read, key="key", read_only=True)
    async def read(self, read, ctx):
        (LOOKUPS | CHANGES)[read.text](ctx.state)
        return read


@simulated
async def test_read_only_request_may_look_up_missing_keys(sim):
    node = await sim.node("a", agents=[Stores()])
    await node.request(Stock(names={1: "tea"}, rooms={"cellar": Shelf()}, rows=[Shelf()]), Stock, to="stores")
    for name in LOOKUPS:
        assert (await node.request(Read(key="k", text=name), Read, to="stores")).text == name
    for name in CHANGES:
        with pytest.raises(AgentBusError, match="has changed key"):
            await node.request(Read(key="k", text=name), Read, to="stores")


@simulated
async def test_read_only_request_serializes_the_state_once(sim, monkeypatch):
    node = await sim.node("a", agents=[Stores()])
    await node.request(Stock(rooms={"cellar": Shelf()}), Stock, to="stores")
    states, serialize = [], _changes.serialize

    def record(message, *options):
        states.append(message)
        return serialize(message, *options)

    monkeypatch.setattr(_changes, "serialize", record)
    await node.request(Read(key="k", text="map"), Read, to="stores")
    assert len(states) == 1
