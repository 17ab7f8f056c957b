"""An action has its record first, a burst loses no record, and a gap is itself a record."""

import asyncio

import pytest

from agentbus import Agent, Context, HandlerFailed, Message, rpc
from agentbus.errors import DeadlineExceeded, StorageFailed
from agentbus.ledger import InBucket, Kind, Ledger, LedgerConfig, _record_queue
from agentbus.testing import Simulation

from .logs import LOG
from .test_service import contents


class Claim(Message, package="claims"):
    number: int = 0


class SlowStore(InBucket):
    """Takes a tenth of a second for each batch, and fails while `is_broken` is set."""

    def __init__(self, under=""):
        super().__init__("log", under=under)
        self.syncs = 0
        self.is_broken = False

    async def append(self, first, entries):
        await asyncio.sleep(0.1)
        if self.is_broken:
            raise StorageFailed("the disk is broken")
        await super().append(first, entries)
        self.syncs += 1


class Cashier(Agent):
    def __init__(self, log: Ledger) -> None:
        self.log = log
        self.sizes: list[int] = []

    @rpc(Claim, Claim, concurrency=50)
    async def pay(self, claim: Claim, ctx: Context) -> Claim:
        self.sizes.append(self.log.log.size)
        return claim


async def office(sim, store, *, hear=False, name="office", **config):
    log = Ledger(store, LOG, witnesses={}, hear=hear, config=LedgerConfig(**config), clock=sim.now)
    cashier = Cashier(log)
    return await sim.node(name, agents=[log, cashier], middleware=[log.records()]), log, cashier


def test_handlers_start_after_their_records_are_durable_and_share_one_sync():
    async def scenario(sim):
        store = SlowStore()
        node, _, cashier = await office(sim, store)
        await asyncio.gather(*(node.request(Claim(number=number), Claim, to="cashier") for number in range(50)))
        assert (cashier.sizes, store.syncs) == ([50] * 50, 2)  # The results share the second sync.

    Simulation().run(scenario)


def test_handler_does_not_run_without_its_record():
    async def scenario(sim):
        store = SlowStore()
        node, log, cashier = await office(sim, store, append_s=1)
        store.is_broken = True
        with pytest.raises((HandlerFailed, DeadlineExceeded), match="the disk is broken"):
            await node.request(Claim(), Claim, to="cashier")
        store.is_broken = False
        await log.durable()
        await log.log.seal()
        found = await contents(sim, node, log.log.size)
        assert [(each.kind, each.outcome) for each in found] == [(Kind.RECEIVED, ""), (Kind.DONE, "DeadlineExceeded")]
        assert not cashier.sizes

    Simulation().run(scenario)


@pytest.mark.parametrize("how", ["publish", "spread", "send"])
def test_burst_waits_for_the_log_and_loses_no_record(how, monkeypatch):
    monkeypatch.setattr(_record_queue, "RESERVE", 200)

    async def scenario(sim):
        store = SlowStore()
        node, log, _ = await office(sim, store, hear=True, queue=400)
        for number in range(3000):
            if number % 100 == 0:
                await asyncio.sleep(0)  # This ends a frame.
            if how == "send":
                await node.send(Claim(number=number), to="archive")
            else:
                await node.publish(Claim(number=number), spread=how == "spread")
        await sim.sleep(0.01)
        await log.durable()
        assert (log.log.size, log.lost) == (3000, 0)
        assert store.syncs < 30

    Simulation().run(scenario)


def test_sender_gets_an_error_if_the_log_stays_behind():
    async def scenario(sim):
        store = SlowStore()
        node, log, _ = await office(sim, store, hear=True, queue=2, append_s=1)
        store.is_broken = True
        with pytest.raises(DeadlineExceeded, match="the disk is broken"):  # noqa: PT012
            for _ in range(100):
                await node.publish(Claim())
                await sim.sleep(0.2)
        store.is_broken = False
        await node.publish(Claim())
        assert not log.lost

    Simulation().run(scenario)


@pytest.mark.parametrize(("end", "gaps"), [("stop", 0), ("crash", 1), ("stop with a broken disk", 1)])
def test_log_marks_a_gap_unless_it_has_stopped_with_all_records_written(end, gaps):
    async def scenario(sim):
        store = SlowStore()
        node, _, _ = await office(sim, store, hear=True)
        store.is_broken = "broken" in end
        await node.publish(Claim())
        await sim.sleep(0.01)
        if end == "crash":
            sim.crash("office")
        else:
            await sim.stop("office")
        await office(sim, SlowStore(), name="second")
        await sim.stop("second")
        node, log, _ = await office(sim, SlowStore(), name="third")
        await log.durable()
        await log.log.seal()
        assert [each.kind for each in await contents(sim, node, log.log.size)].count(Kind.LOST) == gaps

    Simulation().run(scenario)
