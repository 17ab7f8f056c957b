"""Checkpoints, leases and realm-wide keys keep their promises under late writes, undecided writes and stale reads."""

import asyncio
from contextlib import suppress
from itertools import pairwise
from random import Random

import pytest
from google.protobuf.wrappers_pb2 import StringValue

from agentbus import Agent, AgentBusError, Context, rpc
from agentbus.errors import Conflict, StorageFailed
from agentbus.storage import Bucket, Checkpoints
from agentbus.storage.leases import Holder, Leases
from agentbus.testing import Simulation

from .fault_seeds import SEEDS


def start_faults(sim, rng, writes):
    """Make this share of the writes fail. In some runs, a delay outlasts the broker's memory of ids."""
    sim.storage_faults(late_write=writes, undecided=writes, stale_read=0.3, delay_s=(1, rng.choice([15, 45, 200])))


async def until_stored(call):
    while True:
        try:
            return await call()
        except Conflict:
            raise
        except StorageFailed:
            continue


@pytest.mark.slow
@pytest.mark.parametrize("seed", SEEDS)
def test_checkpoints_lose_no_acknowledged_save_and_fence_only_a_replaced_writer(seed):
    async def scenario(sim):
        rng = Random(seed)
        bucket = await Bucket.open((await sim.node("host")).transport, "checkpoints", realm="agentbus")
        padding = rng.choice([0, 0, 0, bucket.max_value])  # a large state has chunks
        writer, count, acknowledged = Checkpoints(bucket), 0, 0
        await writer.save("counter", b"0")
        start_faults(sim, rng, 0.15)
        for _ in range(3):
            for _ in range(rng.randint(1, 5)):
                count += 1
                try:
                    await writer.save("counter", str(count).encode().ljust(padding))
                    acknowledged = count
                except StorageFailed as error:
                    assert not isinstance(error, Conflict), "the only writer was fenced"  # noqa: PT017
                await sim.sleep(rng.choice([0.1, 5, 130]))
            former, writer = writer, Checkpoints(bucket)
            found = await until_stored(lambda: writer.claim("counter"))  # noqa: B023
            assert acknowledged <= int(found.state) <= count
            acknowledged = int(found.state)
            with pytest.raises(Conflict):
                await until_stored(lambda: former.save("counter", b"-1"))  # noqa: B023
        sim.storage_faults(stale_read=1.0)
        await until_stored(lambda: writer.save("counter", b"last"))
        assert (await Checkpoints(bucket).load("counter")).state == b"last"

    Simulation(seed, limit_s=100_000).run(scenario)


@pytest.mark.slow
@pytest.mark.parametrize("seed", SEEDS)
def test_leases_never_have_two_sure_holders(seed):
    async def scenario(sim):
        rng, tokens, everyone = Random(seed), [], []
        for name in "abc":
            bucket = await Bucket.open((await sim.node(name)).transport, "leases", realm="agentbus")
            everyone.append(Leases(bucket, Holder(name=name, epoch=1), on_acquired=lambda _, t: tokens.append(t)))
        leases = dict(zip("abc", (each.lease("till") for each in everyone), strict=True))
        for lease in leases.values():
            lease.want()
        sim.link(delay_s=(0.0, rng.choice([0.0, 0.7])))
        start_faults(sim, rng, 0.05)
        for _ in range(10):
            holder = next((name for name, lease in leases.items() if lease.token is not None), "a")
            match rng.randrange(3):
                case 0:
                    sim.partition([holder])
                case 1:
                    leases[holder].leave()
            for _ in range(80):
                await sim.sleep(0.25)
                assert sum(lease.sure for lease in leases.values()) <= 1
            sim.heal()
            leases[holder].want()
        sim.storage_faults()
        await sim.until(lambda: any(lease.sure for lease in leases.values()), timeout_s=250, every_s=1)
        assert tokens == sorted(set(tokens))
        for each in everyone:
            await each.abandon()

    Simulation(seed).run(scenario)


class Bank(Agent):
    def __init__(self, record):
        self.record = record

    @rpc(StringValue, StringValue, key=lambda request: "account", key_scope="realm")
    async def close(self, request: StringValue, ctx: Context) -> StringValue:
        began = ctx.now()
        try:
            await asyncio.sleep(float(request.value))
        finally:
            self.record((began, ctx.now()))
        return request


@pytest.mark.slow
@pytest.mark.parametrize("seed", SEEDS)
def test_a_realm_wide_key_never_has_two_handlers(seed):
    async def scenario(sim):
        rng, handled = Random(seed), []
        nodes = [await sim.node(name, agents={"bank": Bank(lambda span: handled.append(span))}) for name in "ab"]  # noqa: PLW0108

        async def close(node, seconds):
            await node.request(StringValue(value=str(seconds)), StringValue, to="bank", timeout_s=40)

        async def customer(node):
            for _ in range(3):
                with suppress(AgentBusError):
                    await close(node, rng.choice([0.1, 2, 20]))

        await close(nodes[0], 0)
        start_faults(sim, rng, 0.03)
        customers = asyncio.gather(*(customer(node) for node in nodes * 2))
        await sim.sleep(rng.uniform(0, 20))
        sim.partition([rng.choice("ab")])
        await sim.sleep(25)
        sim.heal()
        await customers
        sim.storage_faults()
        await sim.sleep(220)
        await close(nodes[1], 0)
        assert len(handled) >= 2
        assert all(first[1] <= second[0] for first, second in pairwise(sorted(handled)))

    Simulation(seed).run(scenario)


def test_a_holder_that_can_read_but_not_write_stops_being_sure():
    async def scenario(sim):
        bucket = await Bucket.open((await sim.node("a")).transport, "leases", realm="agentbus")
        async with Leases(bucket, Holder(name="a", epoch=1)) as leases:
            lease = await leases.acquire("till")
            sim.storage_faults(undecided=1.0, delay_s=(60, 60))
            await sim.sleep(leases.config.stale_s)
            assert (lease.token, lease.sure) == (1, False)

    Simulation(1).run(scenario)


def test_a_lease_counts_from_the_time_at_which_its_write_was_sent():
    async def scenario(sim):
        bucket = await Bucket.open((await sim.node("a")).transport, "leases", realm="agentbus")
        await bucket.put("first", b"")  # The first write also reads the bucket's size.
        sim.link(delay_s=(0.4, 0.4))
        async with Leases(bucket, Holder(name="a", epoch=1)) as leases:
            lease = await leases.acquire("till")
            assert lease.sure_for(leases.config.stale_s - 0.41)
            assert not lease.sure_for(leases.config.stale_s - 0.39)

    Simulation(1).run(scenario)


def test_a_stale_read_does_not_end_a_lease():
    async def scenario(sim):
        bucket = await Bucket.open((await sim.node("a")).transport, "leases", realm="agentbus")
        async with Leases(bucket, Holder(name="a", epoch=1)) as leases:
            lease = await leases.acquire("till")
            sim.storage_faults(late_write=0.5, stale_read=1.0, delay_s=(3, 3))
            await sim.sleep(120)
            assert lease.token == 1

    Simulation(1).run(scenario)
