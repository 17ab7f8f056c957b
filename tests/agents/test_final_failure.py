"""What `@on_final_failure` does for one kind of work. tests/runtime/durable_conformance has the common promises."""

import asyncio

import pytest

from agentbus import Agent, HandlerFailed, Message, Refused, every, on, on_final_failure, rpc
from agentbus._inspection._turns import TurnFinder
from agentbus._turns import _journal_writer
from agentbus._turns._manual_retry import request_retry
from agentbus.agents._repetition._model import HOOK_PATH, CallRecord, HookProgress, Resolution
from agentbus.agents._repetition._work_records import WorkRecords
from agentbus.entities import Entity, reminder
from agentbus.errors import DefinitionError, TurnCancelled
from agentbus.messaging._durable._retry_policy import Attempts
from agentbus.storage import CheckpointedAgent
from agentbus.testing import Simulation, explore


class Order(Message, package="final_failures"):
    id: str


class Ask(Message, package="final_failures"):
    id: str


class Refunded(Message, package="final_failures"):
    id: str


class Status(Message, package="final_failures"):
    attempts: int
    failures: int


async def fail(*_):
    raise ValueError("no stock")


async def succeed(*_):
    pass


class Shop(Agent):
    """Charges for an order, and then awaits `ship`. Its hook refunds the order."""

    def __init__(self, ship=fail):
        self.ship = ship
        self.charges = set()
        self.refunds = []

    @rpc(Order, Status, durable=True)
    async def sell(self, order, ctx):
        await ctx.step("charge", lambda: self.charges.add(ctx.idempotency_key))
        await self.ship(ctx)
        return Status()

    @on_final_failure(sell)
    async def refund(self, failed, ctx):
        await ctx.step("refund", self.refunds.append, (failed.id, ctx.sender))


async def failed_turns(client):
    return [turn.failed for turn in await (await TurnFinder.open(client, "*")).failed()]


@pytest.mark.parametrize("is_submitted", [False, True])
def test_refunded_turn_is_not_reopened_by_its_caller_and_starts_over_as_new(is_submitted):
    async def scenario(sim):
        shop = Shop(lambda ctx: ctx.step("ship", fail))
        await sim.node("host", agents=[shop])
        client = await sim.node("client")
        turn = client.turn(Shop.sell, to="shop", id="A")
        if is_submitted:
            await client.submit(Shop.sell, Order(id="A"), to="shop", id="A")
        for _ in range(2):
            with pytest.raises(HandlerFailed, match="no stock") as raised:
                await client.request(Shop.sell, Order(id="A"), to="shop", id="A")
            assert not raised.value.retryable
            shop.ship = lambda ctx: ctx.step("ship", succeed)
        with pytest.raises(Refused, match="--as-new"):
            await turn.retry()
        [(turn_id, sender)] = shop.refunds
        assert (turn_id == "A", sender) == (is_submitted, "client")

        [failed] = await failed_turns(client)
        await request_retry(client, failed, resolution=Resolution.NEW)
        assert await turn.result() == Status()
        assert len(shop.charges) == 2

    Simulation().run(scenario)


def test_refunded_turn_is_not_reopened_after_too_many_crashes_either():
    async def scenario(sim):
        starts, crash = [], asyncio.Event()

        async def ship(_):
            starts.append(sim.now())
            crash.set()
            await asyncio.Event().wait()

        await sim.node("host", agents=[Shop(ship)])
        client = await sim.node("client")
        turn = await client.submit(Shop.sell, Order(id="A"), to="shop", id="A")
        while (await turn.state()).status != "failed":
            if crash.is_set():
                crash.clear()
                sim.crash("host")
                await sim.restart("host")
            await sim.sleep(1)
        count = len(starts)
        with pytest.raises(HandlerFailed, match="too many processes"):
            await client.request(Shop.sell, Order(id="A"), to="shop", id="A")
        assert len(starts) == count

    Simulation().run(scenario)


def test_turn_is_not_replayed_after_a_crash_in_its_hook():
    runs, calls = [], []

    class Flaky(Agent):
        @rpc(Order, Status, durable=True)
        async def sell(self, order, ctx):
            runs.append(order.id)
            await (fail() if len(runs) == 1 else succeed())  # The journal does not store an error outside all steps.
            return Status()

        @on_final_failure(sell)
        async def refund(self, failed, ctx):
            calls.append(failed.id)
            await ctx.sleep(5)

    async def scenario(sim):
        await sim.node("host", agents=[Flaky()])
        turn = await (await sim.node("client")).submit(Flaky.sell, Order(id="A"), to="flaky", id="A")
        await sim.until(lambda: calls)
        sim.crash("host")
        await sim.restart("host")
        with pytest.raises(HandlerFailed, match="no stock"):
            await turn.result()
        assert (runs, calls) == (["A"], ["A", "A"])

    Simulation().run(scenario)


@pytest.mark.slow
def test_hook_is_not_called_for_a_cancelled_turn():
    async def scenario(sim):
        shop = Shop(lambda ctx: ctx.sleep(600))
        node = await sim.node("host", agents=[shop])
        turn = await node.submit(Shop.sell, Order(id="A"), to="shop", id="A")
        await sim.until(lambda: shop.charges)
        await turn.cancel()
        with pytest.raises(TurnCancelled):
            await turn.result()
        await sim.sleep(30)
        assert (shop.refunds, await failed_turns(node)) == ([], [])

    Simulation().run(scenario)


def test_hook_is_not_called_for_a_turn_that_answers_with_a_refusal():
    async def refuse(_):
        raise Refused("sold out")

    async def scenario(sim):
        shop = Shop(refuse)
        node = await sim.node("host", agents=[shop])
        with pytest.raises(Refused, match="sold out"):
            await node.request(Shop.sell, Order(id="A"), to="shop")
        await sim.sleep(5)
        assert (shop.refunds, await failed_turns(node)) == ([], [])

    Simulation().run(scenario)


def test_turn_whose_hook_has_run_is_listed_although_it_had_no_effect():
    class Checks(Agent):
        @rpc(Order, Status, durable=True)
        async def check(self, order, ctx):
            await fail()

        @on_final_failure(check)
        async def note(self, failed, ctx):
            ctx.log.info("gave up")

    async def scenario(sim):
        node = await sim.node("host", agents=[Checks()])
        with pytest.raises(HandlerFailed):
            await node.request(Checks.check, Order(id="A"), to="checks")
        await sim.sleep(5)
        assert [failed.error for failed in await failed_turns(node)] == ["ValueError: no stock"]

    Simulation().run(scenario)


def test_turn_with_a_full_journal_is_listed_with_the_reason_why_its_hook_has_not_run(monkeypatch):
    async def fill_journal(_):
        monkeypatch.setattr(_journal_writer, "LARGEST", 0)
        await fail()

    async def scenario(sim):
        shop = Shop(fill_journal)
        node = await sim.node("host", agents=[shop])
        await node.submit(Shop.sell, Order(id="A"), to="shop")
        await sim.sleep(5)
        [failed] = await failed_turns(node)
        assert failed.error.startswith("ValueError: no stock")
        assert ("failed too: PayloadTooLarge" in failed.error, shop.refunds) == (True, [])

    Simulation().run(scenario)


def test_record_of_another_agent_can_neither_skip_a_hook_nor_choose_its_error():
    forged = CallRecord(HOOK_PATH, hook=HookProgress(b"forged", Attempts(1, 1), has_ended=True))
    work = WorkRecords({HOOK_PATH: forged})
    work.distrust("stranger", 0.0)
    work.distrust_hook(b"unverified")
    assert (work.unverified_writer, work.hook) == ("stranger", HookProgress(b"unverified", Attempts(1, 1)))


class Orders(Entity):
    state = Status

    def __init__(self, after_change=succeed):
        self.after_change = after_change

    @on(Order, key="id", max_deliver=2)
    async def ship(self, order, ctx):
        ctx.state.attempts += 1
        if order.id == "later":
            ctx.remind("ship", order, after_s=1)
        else:
            await fail()

    @reminder(Order, max_deliver=2)
    async def ship_later(self, order, ctx):
        await fail()

    @on_final_failure(ship)
    @on_final_failure(ship_later)
    async def gave_up(self, failed, ctx):
        ctx.state.failures += 1
        await ctx.publish(Refunded(id=ctx.key), durable=True)
        await self.after_change(ctx)

    @rpc(Ask, Status, key="id")
    async def status(self, ask, ctx):
        return ctx.state


class Counter(CheckpointedAgent):
    def __init__(self, after_change=succeed):
        self.after_change = after_change
        self.counts = Status()

    def snapshot(self):
        return self.counts

    def restore(self, state):
        self.counts = Status.FromString(state)

    @on(Order, durable="orders", max_deliver=2)
    async def ship(self, order, ctx):
        self.counts.attempts += 1
        await fail()

    @on_final_failure(ship)
    async def gave_up(self, failed, ctx):
        self.counts.failures += 1
        await ctx.publish(Refunded(id=failed.message.id), durable=True)
        await self.save_checkpoint(ctx)
        await self.after_change(ctx)

    @rpc(Ask, Status)
    async def status(self, ask, ctx):
        return self.counts


class Mailer(Agent):
    def __init__(self, on_refund):
        self.on_refund = on_refund

    @on(Refunded, durable="mailer")
    async def mail(self, refunded, ctx):
        self.on_refund(ctx.idempotency_key)


STATEFUL = pytest.mark.parametrize(
    ("kind", "order"), [(Orders, "now"), (Orders, "later"), (Counter, "now")], ids=["event", "reminder", "checkpoint"]
)


@STATEFUL
@pytest.mark.parametrize(("failed_calls", "commits"), [(0, 1), (2, 1), (5, 0)])
def test_hook_commits_the_state_and_the_events_of_its_successful_attempt(kind, order, failed_calls, commits):
    async def scenario(sim):
        calls, refunds = [], []

        async def after_change(ctx):
            calls.append(ctx)
            if len(calls) <= failed_calls:
                await fail()

        await sim.node("host", agents={"orders": kind(after_change)})
        client = await sim.node("client", agents=[Mailer(refunds.append)])
        await client.publish(Order(id=order), durable=True)
        await sim.sleep(10)
        await sim.stop("host")
        await sim.restart("host")
        status = await client.request(Ask(id=order), Status, to="orders")
        assert (status, len(refunds)) == (Status(attempts=int(order == "later"), failures=commits), commits)
        [letter] = await client.dead_letters.ls()
        assert ("--as-new" in letter.reason, "failed too" in letter.reason) == (bool(commits), not commits)

    Simulation().run(scenario)


@pytest.mark.extended
@STATEFUL
def test_hook_changes_the_state_once_despite_faults(kind, order):
    async def scenario(sim):
        refunds = set()
        for name in "ab":
            await sim.node(name, agents={"orders": kind(lambda _: asyncio.sleep(0.5))})
        client = await sim.node("client", agents=[Mailer(refunds.add)])
        await client.publish(Order(id=order), durable=True)
        async with sim.chaos(settle_s=60):
            await sim.sleep(3)
        status = await (await sim.node("reader")).request(Ask(id=order), Status, to="orders")
        assert (status.failures, len(refunds)) == (1, 1)

    explore(scenario, runs=20)


def test_hooks_of_all_methods_for_one_event_run_with_their_own_keys():
    keys = {}

    class Twice(Entity):
        state = Status

        @on(Order, key="id")
        async def charge(self, order, ctx): ...

        @on(Order, key="id")
        async def ship(self, order, ctx):
            await fail()

        @on_final_failure(charge)
        async def refund(self, failed, ctx):
            keys["refund"] = ctx.idempotency_key

        @on_final_failure(ship)
        async def restock(self, failed, ctx):
            keys["restock"] = ctx.idempotency_key

    async def scenario(sim):
        node = await sim.node("host", agents=[Twice()])
        await node.publish(Order(id="A"), durable=True)
        await sim.sleep(10)
        assert len(set(keys.values())) == 2

    Simulation().run(scenario)


def test_hook_of_an_entity_sends_a_request():
    refunds = []

    class Bank(Agent):
        @rpc(Refunded, Status)
        async def refund(self, refunded, ctx):
            refunds.append(refunded.id)
            return Status()

    class Orders(Entity):
        state = Status

        @on(Order, key="id")
        async def ship(self, order, ctx):
            await fail()

        @on_final_failure(ship)
        async def refund(self, failed, ctx):
            await ctx.request(Refunded(id=ctx.key), Status, to="bank")

    async def scenario(sim):
        node = await sim.node("host", agents=[Bank(), Orders()])
        await node.publish(Order(id="A"), durable=True)
        await sim.sleep(10)
        assert refunds == ["A"]

    Simulation().run(scenario)


def test_hook_that_waits_out_an_outage_does_not_hold_up_other_events():
    handled = []

    class Packer(Agent):
        @on(Order, durable="packer", max_deliver=1)
        async def pack(self, order, ctx):
            handled.append(order.id)
            await (fail() if order.id == "bad" else succeed())

        @on_final_failure(pack)
        async def refund(self, failed, ctx):
            raise ConnectionRefusedError

    async def scenario(sim):
        node = await sim.node("host", agents=[Packer()])
        for name in "bad", "good":
            await node.publish(Order(id=name), durable=True)
        await sim.sleep(30)
        assert (handled, await node.dead_letters.ls()) == (["bad", "good"], [])

    Simulation().run(scenario)


@pytest.mark.parametrize("decorator", [on(Order), rpc(Order, Status), every(1)], ids=["event", "request", "timer"])
def test_hook_of_live_work_is_refused_at_definition(decorator):
    with pytest.raises(DefinitionError, match="'take' is not a method of this class that handles stored work"):

        class Live(Agent):
            @decorator
            async def take(self, *arguments): ...

            @on_final_failure(take)
            async def gave_up(self, failed, ctx): ...


def test_hook_of_another_class_is_refused_at_definition():
    with pytest.raises(DefinitionError, match="'sell' is not a method of this class"):

        class Other(Agent):
            @on_final_failure(Shop.sell)
            async def gave_up(self, failed, ctx): ...


def test_second_hook_of_a_handler_is_refused_at_definition():
    with pytest.raises(DefinitionError, match="already has the hook 'refund'"):

        class Other(Shop):
            @on_final_failure(Shop.sell)
            async def gave_up(self, failed, ctx): ...


@pytest.mark.parametrize("handler", [fail, "sell", None])
def test_hook_without_a_handler_is_refused_at_definition(handler):
    with pytest.raises(DefinitionError, match="is not a handler"):
        on_final_failure(handler)


def test_hook_with_the_wrong_parameters_is_refused_at_definition():
    async def gave_up(self, ctx): ...

    with pytest.raises(DefinitionError, match="self, failed, ctx"):
        on_final_failure(Shop.sell)(gave_up)
