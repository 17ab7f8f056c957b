"""`read_states` yields each key once, converts old states, and refuses to misread them."""

import asyncio
from itertools import islice

import pytest

from agentbus import Message, rpc
from agentbus.entities import Entity, _state_reader, read_states, reminder
from agentbus.entities._codec import DeleteEntityKey, EntityKeyDeleted
from agentbus.entities._model import bucket_name, entry_key, partition_of
from agentbus.errors import AgentNotFound, ConfigurationError, ConnectionFailed, SchemaMismatch
from agentbus.storage import Bucket
from tests.rare_moments import HeldCall

from .journal import simulated
from .releases.shop import Cents, Shop, message, release, stored

Mills = message(mills=int)
SECOND = {
    "state": Mills,
    "state_version": 2,
    "upgrade_state": lambda self, state, version: Mills(mills=10 * Cents.FromString(state).cents),
}


async def states(node, **options):
    return {key: state async for key, state in read_states(node, release(**options)["shop"], name="shop")}


@simulated
async def test_states_are_read_and_converted_without_a_running_copy(sim):
    web = await sim.node("web")
    await sim.node("first", agents=release())
    for key in ("Zoë.*", "gone"):
        await stored(web, key, Cents(cents=5))
    await web.request(DeleteEntityKey(key="gone"), EntityKeyDeleted, to="shop")
    await sim.stop("first")
    assert await states(web, **SECOND) == {"Zoë.*": Mills(mills=50)}
    assert await states(web) == {"Zoë.*": Cents(cents=5)}
    await sim.node("second", agents=release(**SECOND))
    await stored(web, "new", Mills(mills=7))
    assert await states(web, **SECOND) == {"Zoë.*": Mills(mills=50), "new": Mills(mills=7)}
    with pytest.raises(SchemaMismatch, match="state_version 2"):
        await states(web)


class Wallet(Message, package="zero_states"):
    cents: int
    owner: str


class SetWallet(Message, package="zero_states"):
    key: str
    wallet: Wallet
    remind: bool


class Wallets(Entity):
    state = Wallet

    @rpc(SetWallet, Wallet, key="key")
    async def set(self, request, ctx):
        ctx.state = request.wallet
        if request.remind:
            ctx.remind("later", Wallet(), after_s=3600)
        return ctx.state

    @reminder(Wallet)
    async def later(self, wallet, ctx):
        pass


@simulated
async def test_key_whose_fields_are_all_zero_is_yielded_only_if_it_has_a_reminder(sim):
    node = await sim.node("a", agents=[Wallets()])
    for request in (
        SetWallet(key="always zero", wallet=Wallet(cents=0)),
        SetWallet(key="emptied", wallet=Wallet(cents=5)),
        SetWallet(key="emptied", wallet=Wallet(cents=0)),
        SetWallet(key="reminded", wallet=Wallet(cents=0), remind=True),
        SetWallet(key="owned", wallet=Wallet(cents=0, owner="ann")),
    ):
        await node.request(request, Wallet, to="wallets")
    found = {key: state async for key, state in read_states(node, Wallets())}
    assert found == {"reminded": Wallet(), "owned": Wallet(owner="ann")}


@simulated
async def test_keys_that_move_past_the_end_of_the_scan_are_read(sim, monkeypatch):
    keys = list(islice((key for key in map(str, range(999)) if partition_of(key) == 0), 6))
    node = await sim.node("a", agents=release())
    for key in keys:
        await stored(node, key, Cents(cents=1))
    monkeypatch.setattr(_state_reader, "CHUNK", 1)
    web = await sim.node("web")
    follow = HeldCall(web.transport, "follow")
    reading = asyncio.create_task(states(web))
    await follow.reached()
    for key in keys:
        await stored(node, key, Cents(cents=2))
    follow.release()
    assert await reading == {key: Cents(cents=2) for key in keys}


@pytest.mark.parametrize("fault", ["purge", "outage"])
@simulated
async def test_iteration_ends_if_a_listed_key_never_arrives(sim, fault):
    web = await sim.node("web")
    await sim.node("a", agents=release())
    await stored(web, "k", Cents(cents=1))
    await sim.stop("a")
    follow = HeldCall(web.transport, "follow")
    reading = asyncio.create_task(states(web))
    await sim.sleep(1)
    await (await Bucket.open(web, bucket_name("shop"))).purge(entry_key("k"))
    follow.release()
    await sim.sleep(1)
    if fault == "outage":
        sim.crash("broker")
        with pytest.raises(ConnectionFailed):
            await reading
    else:
        assert await reading == {}


@simulated
async def test_mistakes_are_reported(sim):
    web = await sim.node("web")
    with pytest.raises(AgentNotFound, match="no entity 'shop'"):
        await states(web)
    with pytest.raises(ConfigurationError, match="not an instance"):
        await anext(read_states(web, Shop))
    await sim.node("a", agents=release())
    with pytest.raises(SchemaMismatch, match="'cents'"):
        await states(web, state=Mills)
    with pytest.raises(SchemaMismatch, match="no upgrade_state"):
        await states(web, state_version=2)
    await (await Bucket.open(web, bucket_name("shop"))).put(entry_key("damaged"), b"\xff")
    with pytest.raises(SchemaMismatch, match="key 'damaged'"):
        await states(web)
