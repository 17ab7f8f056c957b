"""A backup saves the states of all agents as they were at one moment, so it loses no effect of a request."""

import asyncio
from itertools import count

import pytest

from agentbus import Message, Node, rpc
from agentbus.entities import Entity
from agentbus.storage import Bucket, CheckpointedAgent, Put
from agentbus.storage._backup import _changes, _cut, _saving
from agentbus.storage._backup._file import DamagedData, open_backup
from agentbus.testing import Cluster
from harness.waiting import until

from .conftest import back_up, connected, restore

pytestmark = pytest.mark.slow


class Transfer(Message, package="tests.one_moment"):
    to: str = ""
    cents: int = 0


class Account(Message, package="tests.one_moment"):
    cents: int = 0


async def book(account, transfer, ctx):
    """Take the amount in, or pay it to another agent."""
    if transfer.to:
        await ctx.request(Transfer(cents=transfer.cents), Account, to=transfer.to, timeout_s=60)
    account.cents += -transfer.cents if transfer.to else transfer.cents
    return account


class Bank(Entity):
    state = Account

    @rpc(Transfer, Account, key=lambda _: "all")
    async def transfer(self, transfer, ctx):
        return await book(ctx.state, transfer, ctx)


class Vault(CheckpointedAgent):
    singleton = True

    def __init__(self):
        self.account = Account()

    def snapshot(self):
        return self.account

    def restore(self, state):
        self.account = Account.FromString(state)

    @rpc(Transfer, Account)
    async def transfer(self, transfer, ctx):
        return await book(self.account, transfer, ctx)


class OwnVault(Vault):
    checkpoint_bucket = "vaults"


async def transfer(node, payer, payee="", cents=0):
    return (await node.request(Transfer(to=payee, cents=cents), Account, to=payer, timeout_s=60)).cents


def after_each_snapshot(monkeypatch, act):
    async def save_and_act(transport, config, *rest, save=_saving._save_with_retries):
        saved = await save(transport, config, *rest)
        await act(config["name"])
        return saved

    monkeypatch.setattr(_saving, "_save_with_retries", save_and_act)


@pytest.mark.sampled(1)
@pytest.mark.parametrize("other", [Bank, Vault, OwnVault])
async def test_transfers_in_both_directions_during_a_backup_are_restored_whole(
    old, new, realm, file, monkeypatch, other
):
    async def pay_each_other(_):
        await transfer(node, "a", "b", 100)
        await transfer(node, "b", "a", 1)

    after_each_snapshot(monkeypatch, pay_each_other)
    async with Node(old.url, realm=realm, agents={"a": Bank(), "b": other()}) as node:
        await pay_each_other("")
        await back_up(old.url, realm, file)
    await restore(new.url, file)
    async with Node(new.url, realm=realm, agents={"a": Bank(), "b": other()}) as node:
        assert await transfer(node, "b") == -await transfer(node, "a") > 99


async def test_receiver_that_first_starts_during_a_backup_is_saved(old, new, realm, file, monkeypatch):
    async def pay_a_new_agent(stream):
        if stream.endswith("_entity-a"):
            await node.add(Bank(), name="b")
            await transfer(node, "a", "b", 100)

    after_each_snapshot(monkeypatch, pay_a_new_agent)
    async with Node(old.url, realm=realm, agents={"a": Bank()}) as node:
        await back_up(old.url, realm, file)
    await restore(new.url, file)
    async with Node(new.url, realm=realm, agents={"a": Bank(), "b": Bank()}) as node:
        assert [await transfer(node, name) for name in "ab"] == [-100, 100]


async def test_backup_is_incomplete_if_it_finds_no_common_moment(old, realm, file, monkeypatch):
    async def write_and_poll(*arguments, poll=_changes._poll_all):
        await buckets[0].put("key", b"")
        return await poll(*arguments)

    monkeypatch.setattr(_changes, "_poll_all", write_and_poll)
    monkeypatch.setattr(_changes, "CATCH_UP_S", 0.0)
    monkeypatch.setattr(_cut, "ROUNDING_S", 3600.0)  # as if the round trips left the order of the changes open
    async with connected(old.url) as transport:
        buckets = [await Bucket.open(transport, f"entity-{name}", realm=realm) for name in "ab"]
        with pytest.raises(DamagedData, match="changed too fast to be saved at one moment"):
            await back_up(old.url, realm, file)
    assert not file.exists()
    with open_backup(file.with_name(f"{file.name}.incomplete")) as backup:
        assert backup.warnings == [_saving.NO_COMMON_MOMENT]


@pytest.fixture(params=["single", "cluster"])
async def source(request, old):
    if request.param == "single":
        yield old
    else:
        async with Cluster(3) as cluster:
            yield cluster


async def test_buckets_that_change_without_a_pause_are_restored_as_of_one_moment(source, new, realm, file):
    names, chains, written = [f"entity-{name}" for name in "abc"], range(6), []

    async def pass_around(chain):
        """Each write depends on the previous one, which is in another bucket."""
        for number in count(chain):
            await buckets[number % 3].commit([Put(f"{key}.{chain}", b"%d" % number) for key in ("entry", "record")])
            written.append(number)

    async with connected(source.url) as transport:
        buckets = [await Bucket.open(transport, name, realm=realm) for name in names]
        for server, bucket in enumerate(buckets if isinstance(source, Cluster) else ()):
            await source.elect(bucket.stream, server)
        async with asyncio.TaskGroup() as tasks:
            writers = [tasks.create_task(pass_around(chain)) for chain in chains]
            await until(lambda: len(written) > 100)
            await back_up(source.url, realm, file)
            for writer in writers:
                writer.cancel()
    await restore(new.url, file)
    async with connected(new.url) as transport:
        buckets = [await Bucket.open(transport, name, realm=realm) for name in names]
        for chain in chains:
            entries = sorted([int((await bucket.get(f"entry.{chain}")).value) for bucket in buckets])
            records = sorted([int((await bucket.get(f"record.{chain}")).value) for bucket in buckets])
            assert entries == records == [*range(entries[0], entries[0] + 3)]
