"""Durable turns in a backup."""

import asyncio

import pytest

from agentbus import Agent, Message, Node, rpc
from agentbus.storage._backup import _saving
from harness.waiting import poll_until

from .conftest import back_up, restore

pytestmark = pytest.mark.slow


class Order(Message, package="tests.backup_turns"):
    name: str


class Shop(Agent):
    def __init__(self):
        self.sold = []

    @rpc(Order, Order, durable=True)
    async def sell(self, order, ctx):
        await ctx.step("sell", self.record, order.name)
        return order

    def record(self, name):
        self.sold.append(name)


@pytest.mark.usefixtures("whole_log")
@pytest.mark.parametrize("request_id", [None, "7"])
async def test_turn_that_is_requested_during_an_earlier_backup_runs_after_the_restore(
    old, new, realm, file, monkeypatch, request_id
):
    async def order_and_save(transport, config, *rest, save=_saving._save_with_retries):
        if config["name"].endswith("_log"):
            await node.request(Order(name="during"), Order, to="shop", id=request_id)
        return await save(transport, config, *rest)

    monkeypatch.setattr(_saving, "_save_with_retries", order_and_save)
    monkeypatch.setattr("agentbus._turns._turn_runner.FRESH_S", 0.0)
    async with Node(old.url, realm=realm, agents=[Shop()]) as node:
        await node.request(Order(name="before"), Order, to="shop")
        await back_up(old.url, realm, file)
    await restore(new.url, file)
    shop = Shop()
    async with Node(new.url, realm=realm, agents=[shop]) as node:
        await poll_until(lambda: shop.sold)
        if request_id:
            await asyncio.wait_for(node.request(Order(name="during"), Order, to="shop", id=request_id), 30)
        assert shop.sold == ["during"]
