"""Entities in a backup."""

import pytest

from agentbus import Node
from agentbus.storage._backup import _saving
from harness.machine_fleet import eventually
from tests.cli.tabs import Tabs, Takings, balance, charge

from .conftest import back_up, restore

pytestmark = pytest.mark.slow


async def test_backup_of_stopped_entities_restores_exactly(old, new, realm, file, capsys):
    async with Node(old.url, realm=realm) as till:
        async with Node(old.url, realm=realm, agents=[Tabs()]):
            async with Node(old.url, realm=realm, agents=[Takings()]):
                await charge(till, "booked", 1, close_in_s=0.01)
                await eventually(lambda: balance(till, "all", "takings"))
            await charge(till, "closed", 10, close_in_s=0.01)
            await eventually(lambda: balance(till, "closed"), lambda cents: cents == 0)
            await charge(till, "open", 5)
            await charge(till, "reminded", 100, close_in_s=2)
            await balance(till, "reminded")
        await charge(till, "waiting", 1000, close_in_s=0.01)
        await charge(till, "open", 2)
    await back_up(old.url, realm, file)
    assert "Warning" not in capsys.readouterr().out
    await restore(new.url, file)
    async with Node(new.url, realm=realm, agents=[Tabs(), Takings()]) as node:
        await charge(node, "later", 10000, close_in_s=0.01)
        assert await eventually(lambda: balance(node, "all", "takings"), lambda cents: cents >= 11111) == 11111
        assert await balance(node, "open") == 7


@pytest.mark.parametrize("before", ["_entity-tabs", "_entity-takings", "_log"])
async def test_backup_loses_no_event_between_two_entities_whenever_they_commit(
    old, new, realm, file, monkeypatch, before
):
    async def commit_and_save(transport, config, *rest, save=_saving._save_with_retries):
        if config["name"].endswith(before):
            async with Node(old.url, realm=realm, agents=[Tabs()]) as host:
                await eventually(lambda: balance(host, "ann"), lambda cents: cents == 0)
        return await save(transport, config, *rest)

    monkeypatch.setattr(_saving, "_save_with_retries", commit_and_save)
    async with Node(old.url, realm=realm, agents=[Tabs(), Takings()]) as node:
        assert await balance(node, "ann") == await balance(node, "all", "takings") == 0
    async with Node(old.url, realm=realm) as node:
        await charge(node, "ann", 100, close_in_s=0.01)
    await back_up(old.url, realm, file)
    await restore(new.url, file)
    async with Node(new.url, realm=realm, agents=[Tabs(), Takings()]) as node:
        assert await eventually(lambda: balance(node, "all", "takings")) == 100


@pytest.mark.usefixtures("log_first")
async def test_entity_that_is_ahead_of_the_restored_log_skips_no_later_event(old, new, realm, file, monkeypatch):
    async def save_and_commit(transport, config, *rest, save=_saving._save_with_retries):
        findings = await save(transport, config, *rest)
        if config["name"].endswith("_log"):
            for _ in range(50):
                await charge(node, "ann", 1)
            assert await balance(node, "ann") == 150
        return findings

    monkeypatch.setattr(_saving, "_save_with_retries", save_and_commit)
    async with Node(old.url, realm=realm, agents=[Tabs()]) as node:
        await charge(node, "ann", 100)
        await back_up(old.url, realm, file)
    await restore(new.url, file)
    async with Node(new.url, realm=realm) as till:
        await charge(till, "ann", 1000)
        async with Node(new.url, realm=realm, agents=[Tabs()]):
            assert await balance(till, "ann") == 1150
