"""Other nodes learn of a message, a decision or a result only after its record is durable."""

import asyncio

import pytest

from agentbus import Agent, Context, HandlerFailed, on, rpc
from agentbus.errors import AgentBusError, DeadlineExceeded, LedgerInvalid, StorageFailed
from agentbus.ledger import Keep, Kind, Ledger, Rule, Rules
from agentbus.testing import Simulation
from examples.climate.v1.climate_pb2 import Reading
from tests.cli.world import Courier

from .logs import LOG
from .test_gaps import Claim, SlowStore, office
from .test_storage_faults import opened


class Archive(Agent):
    """Notes the size of another node's log whenever a message arrives."""

    def __init__(self, log: Ledger) -> None:
        self.log = log
        self.seen: list[tuple[int, int]] = []

    @on(Claim)
    async def file(self, claim: Claim, ctx: Context) -> None:
        self.seen.append((claim.number, self.log.log.size))

    @rpc(Claim, Claim, concurrency=50)
    async def confirm(self, claim: Claim, ctx: Context) -> Claim:
        await self.file(claim, ctx)
        return claim


class DurableArchive(Agent):
    def __init__(self, log: Ledger) -> None:
        self.log = log
        self.seen: list[tuple[int, int]] = []

    @on(Claim, durable="archive")
    async def file(self, claim: Claim, ctx: Context) -> None:
        self.seen.append((claim.number, self.log.log.size))


def only(kind: Kind) -> Rules:
    return Rules([Rule(kinds=frozenset({kind}), keep=Keep.FACTS)])


@pytest.mark.parametrize("signed", [False, True])
@pytest.mark.parametrize("how", ["publish", "durable", "request"])
def test_messages_arrive_in_order_after_their_records_and_share_syncs(how, signed):
    async def scenario(sim):
        store = SlowStore(under="ledger")
        node, log, _ = await office(sim, store, hear=True)
        archive = DurableArchive(log) if how == "durable" else Archive(log)
        await sim.node("archive", agents={"archive": archive})
        claims = [Claim(number=number) for number in range(50)]
        if how == "request":
            await asyncio.gather(*(node.request(claim, Claim, to="archive") for claim in claims))
        else:
            await asyncio.gather(*(node.publish(claim, durable=how == "durable") for claim in claims))
        await sim.sleep(2)
        assert sorted(number for number, _ in archive.seen) == list(range(50))
        assert all(size > place for place, (_, size) in enumerate(archive.seen))
        assert archive.seen == sorted(archive.seen)
        assert store.syncs <= 2

    Simulation(signed=signed).run(scenario)


@pytest.mark.parametrize(("hear", "records"), [(True, 3), (False, 2)])
def test_result_and_reply_share_one_sync_before_the_caller_gets_them(hear, records):
    async def scenario(sim):
        store = SlowStore()
        _, log, _ = await office(sim, store, hear=hear)
        caller = await sim.node("caller")
        await caller.request(Claim(), Claim, to="cashier")
        assert (log.log.size, store.syncs) == (records, 2)

    Simulation().run(scenario)


@pytest.mark.parametrize("audited", ["buyer", "bidder"])
def test_bid_and_award_wait_for_the_records_of_their_decisions(audited):
    async def scenario(sim):
        store = SlowStore()
        agents = {"buyer": {}, "bidder": {"anna": Courier()}}
        agents[audited]["ledger"] = Ledger(store, LOG, witnesses={})
        buyer, _ = [await sim.node(name, agents=hosted) for name, hosted in agents.items()]
        await buyer.negotiate(Reading(), Reading, value=3.0, bid_window_s=1.0)
        store.is_broken = True
        with pytest.raises(AgentBusError):
            await buyer.negotiate(Reading(), Reading, value=3.0, bid_window_s=1.0)

    Simulation().run(scenario)


def test_event_of_an_entity_waits_for_its_record():
    class Account(Agent):
        @rpc(Claim, Claim, key="number")
        async def pay(self, claim: Claim, ctx: Context) -> Claim:
            await ctx.publish(claim, durable=True)
            return claim

    async def scenario(sim):
        store = SlowStore()
        log = Ledger(store, LOG, witnesses={})
        await sim.node("bank", agents=[log, Account()])
        caller = await sim.node("archive", agents=[archive := DurableArchive(log)])
        store.is_broken = True
        request = asyncio.create_task(caller.request(Claim(number=1), Claim, to="account", timeout_s=60))
        await sim.sleep(2)
        assert not archive.seen
        store.is_broken = False
        await request
        await sim.sleep(2)
        assert len(archive.seen) == 1

    Simulation().run(scenario)


def test_durable_event_is_delivered_again_if_its_result_was_not_recorded():
    async def scenario(sim):
        for name, handled in (("first", 1), ("second", 1), ("third", 0)):
            store = SlowStore()
            log = Ledger(store, LOG, witnesses={}, rules=only(Kind.DONE), hear=False)
            store.is_broken = name == "first"
            archive = DurableArchive(log)
            node = await sim.node(name, agents=[log, archive], middleware=[log.records()])
            if name == "first":
                await node.publish(Claim(), durable=True)
            await sim.sleep(2 if name == "first" else 90)
            assert len(archive.seen) == handled
            sim.crash(name)

    Simulation().run(scenario)


def test_nothing_leaves_while_the_disk_is_broken_and_an_expired_request_never_leaves():
    async def scenario(sim):
        store = SlowStore()
        node, log, _ = await office(sim, store, hear=True)
        await sim.node("archive", agents={"archive": (archive := Archive(log))})
        store.is_broken = True
        await node.publish(Claim(number=1))
        with pytest.raises(DeadlineExceeded):
            await node.request(Claim(number=2), Claim, to="archive", timeout_s=2)
        with pytest.raises(StorageFailed, match="audit record"):
            await node.publish(Claim(number=3), topic="other", durable=True, timeout_s=2)
        assert not archive.seen
        store.is_broken = False
        await sim.sleep(2)
        assert [number for number, _ in archive.seen] == [1]

    Simulation().run(scenario)


def test_senders_and_callers_get_errors_after_the_log_was_taken_over():
    async def scenario(sim):
        node, log, _ = await office(sim, SlowStore(), hear=True)
        other = await sim.node("archive", agents={"archive": (archive := Archive(log))})
        await (await opened(other)).append([b"other"])
        for _ in range(2):  # The first request waits for the failing write, and the second one is refused at once.
            with pytest.raises(LedgerInvalid):
                await node.request(Claim(), Claim, to="archive")
        with pytest.raises(LedgerInvalid):
            await node.publish(Claim())
        with pytest.raises(HandlerFailed, match="LedgerInvalid"):
            await other.request(Claim(), Claim, to="cashier")
        assert not archive.seen

    Simulation().run(scenario)
