"""A dead letter records what its attempts have sent, so that a retry repeats no effect in silence."""

import asyncio
import re
from contextlib import suppress
from functools import partial

import pytest

from agentbus import Agent, HandlerFailed, Message, Refused, on, rpc
from agentbus.entities import Entity, reminder
from agentbus.errors import NoResponders, StorageFailed
from agentbus.messaging._durable._records._letters import DECISION_HEADER, FORMER_HEADER, RECEIPTS_HEADER
from agentbus.messaging._ports._sending_port import Port
from agentbus.storage import CheckpointedAgent
from agentbus.testing import Simulation

from .journal import Cancel, Journal, Lines, Note, Read, Ring, lines, note

KEEP_S = 40


class Claim(Message, package="journal"):
    key: str


class Stamp(Message, package="journal"):
    at_s: float


class Brief(Journal):
    keep_receipts_s = KEEP_S


class Desk(Agent):
    @rpc(Ring, Ring)
    async def plain(self, ring, ctx):
        return Ring(text=ring.text and ctx.idempotency_key)

    @rpc(Cancel, Cancel, durable=True, join=lambda parts: parts[-1])
    async def turn(self, cancel, ctx):
        yield Cancel(key=ctx.idempotency_key)


def clerk_class(kind, handle, attempts):
    class Ordinary(Agent):
        @on(Claim, durable="claims", max_deliver=attempts)
        async def claim(self, _, ctx):
            await handle(ctx)

    class Singleton(Ordinary, CheckpointedAgent):
        singleton = True

        def snapshot(self):
            return b""

        def restore(self, state):
            pass

    class Keyed(Entity):
        state = Lines

        @on(Claim, key="key", max_deliver=attempts)
        async def claim(self, _, ctx):
            if kind == "reminder":
                ctx.remind("later", Ring(), after_s=0.1)
            else:
                await handle(ctx)

        @reminder(Ring)
        async def later(self, _, ctx):
            await handle(ctx)

    return {"agent": Ordinary, "singleton": Singleton}.get(kind, Keyed)


class Office:
    """Runs `work(ctx, run)` in a handler that fails until `retry`. `run` counts the calls without using the context."""

    def __init__(self, sim, work, kind="agent", attempts=3):
        self.sim = sim
        self.work = work
        self.runs = 0
        self.fixed = False
        self.clerk = type("Clerk", (clerk_class(kind, self.handle, attempts),), {})

    async def handle(self, ctx):
        self.runs += 1
        await self.work(ctx, self.runs)
        if not self.fixed:
            raise KeyError("template")

    async def start(self):
        await self.sim.node("bank", agents={"journal": Brief(), "desk": Desk()})
        self.node = await self.sim.node("office", agents=[self.clerk()])
        self.web = await self.sim.node("web")
        await self.web.publish(Claim(key="c"), durable=True)

    async def letter(self):
        while not (letters := await self.web.dead_letters.ls()):
            await self.sim.sleep(1)
        return letters[0]

    async def restart_after(self, runs):
        while self.runs < runs:
            await self.sim.sleep(0.01)
        await self.sim.sleep(0.05)
        self.sim.crash("office")
        self.node = await self.sim.restart("office")

    async def expire(self):
        await self.letter()
        await self.sim.sleep(KEEP_S + 5)
        self.sim.forget_message_ids()

    async def retry(self, *, fixed=True, **options):
        letter = await self.letter()
        self.fixed = fixed
        runs = self.runs
        await self.web.dead_letters.retry(letter.number, **options)
        await self.sim.sleep(3)
        assert self.runs > runs
        return await lines(self.web, "k")


def run(scenario, work, signed=False, **options):
    async def started(sim):
        office = Office(sim, work, **options)
        await office.start()
        return await scenario(office)

    return Simulation(seed=1, signed=signed).run(started)


async def late_retry(office):
    await office.expire()
    return await office.retry()


async def refused_retry(office, match=r"journal\.Read.*--force"):
    await office.expire()
    with pytest.raises(Refused, match=match):
        await office.retry()
    return await office.retry(force=True)


async def publish_refund(ctx, _):
    await note(ctx, "k", "refund")


async def request_refund(ctx, _):
    await lines(ctx, "k", "refund")


async def stream_refund(ctx, _):
    async with ctx.stream(Read(key="k", text="refund"), Lines, to="journal") as answer:
        async for _ in answer:
            pass


async def fail_meanwhile(work, ctx, number):
    async def send_mail():
        if number <= 3:
            raise KeyError("template")

    await asyncio.gather(work(ctx, number), send_mail())


pytestmark = pytest.mark.slow
KINDS = ["agent", "singleton", "entity", "reminder"]


@pytest.mark.parametrize("signed", [False, True])
@pytest.mark.parametrize("kind", KINDS)
def test_late_retry_publishes_only_the_missing_events_although_it_reads_the_delivery(kind, signed):
    async def work(ctx, _):
        assert ctx.delivery.attempt
        await note(ctx, "k", "refund")
        await ctx.publish(Note(key="k", text="chosen"), durable=True, id="7")
        if fixed:
            await note(ctx, "k", "refund")

    async def scenario(office):
        await office.expire()
        await office.retry(fixed=False)
        await office.expire()
        fixed.append(True)
        return await office.retry()

    fixed = []
    assert run(scenario, work, signed, kind=kind) == ["refund", "chosen", "refund"]


def test_event_of_a_task_that_outlives_its_failed_handler_is_skipped():
    async def work(ctx, number):
        await asyncio.sleep(0.01)
        if number in (1, 4):
            await publish_refund(ctx, number)

    assert run(late_retry, partial(fail_meanwhile, work)) == ["refund"]


def test_event_without_an_acknowledgement_is_published_again_and_makes_the_letter_expire(monkeypatch):
    store = Port.store_payload

    async def lose_acknowledgement(*arguments):
        await store(*arguments)
        raise StorageFailed("no acknowledgement")

    async def work(ctx, number):
        if number > 3:
            results.append(await note(ctx, "k", "refund"))
            return
        with monkeypatch.context() as patch, suppress(StorageFailed):
            patch.setattr(Port, "store_payload", lose_acknowledgement)
            await note(ctx, "k", "refund")

    async def scenario(office):
        assert (await office.letter()).receipts_until_s
        return await office.retry()

    results = []
    assert run(scenario, work) == ["refund"]
    assert results[0].sequence > 0


def test_event_that_could_not_be_sent_does_not_make_the_letter_expire():
    async def work(ctx, _):
        await ctx.publish(Ring(), durable=True, timeout_s="soon")

    assert not run(Office.letter, work).receipts_until_s


def test_skipped_event_is_counted_and_returns_its_first_position():
    results = []

    async def work(ctx, _):
        results.append(await note(ctx, "k", "refund"))

    async def scenario(office):
        await late_retry(office)
        return office.node.agent_statistics("clerk").skipped_repetitions

    assert run(scenario, work) == 3
    assert results[3] == results[1]
    assert (results[3].sequence, results[3].duplicate) == (results[0].sequence, True)


def test_second_letter_inherits_the_events_that_its_own_attempts_did_not_reach():
    async def work(ctx, number):
        if number != 2:
            await note(ctx, "k", "refund")

    async def scenario(office):
        await office.retry(fixed=False)
        return await late_retry(office)

    assert run(scenario, work, attempts=1) == ["refund"]


@pytest.mark.parametrize("kind", KINDS[:3])
def test_letter_knows_what_an_attempt_in_another_process_has_sent(kind):
    async def work(ctx, number):
        if number in (1, 4):
            await lines(ctx, "other", "request")
            await note(ctx, "k", "refund")

    async def scenario(office):
        await office.restart_after(1)
        return await refused_retry(office)

    assert run(scenario, work, kind=kind) == ["refund"]


@pytest.mark.parametrize("kind", KINDS[:3])
def test_letter_knows_what_was_sent_if_each_attempt_kills_its_process(kind):
    async def work(ctx, number):
        await lines(ctx, "other", "request")
        await note(ctx, "k", "refund")
        await asyncio.sleep(10 * (number <= 2))

    async def scenario(office):
        await office.restart_after(1)
        await office.restart_after(2)
        return await refused_retry(office)

    assert run(scenario, work, kind=kind, attempts=2) == ["refund"]


def test_event_with_a_timestamp_does_not_make_other_events_new():
    async def work(ctx, number):
        await ctx.publish(Stamp(at_s=ctx.clock()), durable=True)
        if number >= 3:
            await note(ctx, "k", "refund")

    assert run(late_retry, work) == ["refund"]


@pytest.mark.parametrize("signed", [False, True])
@pytest.mark.parametrize("kind", KINDS)
def test_retry_needs_force_only_after_a_receipt_has_expired(kind, signed):
    async def scenario(office):
        assert await office.retry(fixed=False) == ["refund"]
        return await refused_retry(office)

    assert run(scenario, request_refund, signed, kind=kind) == ["refund", "refund"]


@pytest.mark.parametrize(
    "work",
    [
        lambda ctx, _: lines(ctx, "k", "refund", id=ctx.idempotency_key),
        lambda ctx, _: ctx.request(Read(key="k", text="refund"), Lines),
        stream_refund,
        lambda ctx, _: ctx.gather(Read(key="k", text="refund"), Lines, to=["journal"]),
        partial(fail_meanwhile, request_refund),
    ],
    ids=["chosen id", "any receiver", "stream", "gather", "in transit"],
)
def test_other_forms_of_requests_need_force_too(work):
    assert run(refused_retry, work) == ["refund", "refund"]


@pytest.mark.parametrize("kind", KINDS)
def test_retried_letter_returns_if_a_receipt_expires_before_its_attempt(kind):
    async def scenario(office):
        letter = await office.letter()
        await office.node.stop()
        await office.web.dead_letters.retry(letter.number)
        await office.sim.sleep(KEEP_S + 5)
        await office.sim.node("successor", agents=[office.clerk()])
        assert re.search(r"receipt may have expired.*dead retry 2 --force", (await office.letter()).reason)
        assert await lines(office.web, "k") == ["refund"]
        return await office.retry(force=True)

    assert run(scenario, request_refund, kind=kind, attempts=None) == ["refund", "refund"]


@pytest.mark.parametrize("kind", ["agent", "entity"])
def test_letter_expires_if_its_first_attempt_has_died(kind):
    async def work(ctx, number):
        if number == 1:
            await request_refund(ctx, number)
            await asyncio.sleep(10)

    async def scenario(office):
        await office.restart_after(1)
        return await office.letter()

    assert run(scenario, work, kind=kind, attempts=None).receipts_until_s


def test_forced_retry_leaves_new_receipts():
    async def scenario(office):
        await office.expire()
        await office.retry(fixed=False, force=True)
        return await office.retry()

    assert run(scenario, request_refund) == ["refund", "refund"]


async def ask(message, to, ctx, _):
    with suppress(NoResponders, HandlerFailed):
        await ctx.request(message, type(message), to=to)


@pytest.mark.parametrize(
    ("work", "hours"),
    [
        (partial(ask, Ring(), "desk"), None),
        (partial(ask, Ring(text="key"), "desk"), 24),
        (partial(ask, Ring(), "nobody"), None),
        (partial(ask, Cancel(), "desk"), 24),
    ],
    ids=["rpc without an effect", "rpc that may pass its key on", "absent agent", "turn"],
)
def test_letter_expires_only_if_its_request_may_have_left_a_receipt(work, hours):
    letter = run(Office.letter, work)
    assert (round((letter.receipts_until_s - letter.time_s) / 3600) if letter.receipts_until_s else None) == hours


def test_receiver_that_has_stopped_is_assumed_to_keep_receipts_for_a_day():
    async def scenario(office):
        await office.restart_after(1)
        office.sim.crash("bank")
        return await office.letter()

    letter = run(scenario, request_refund)
    assert letter.receipts_until_s - letter.stored_s == pytest.approx(86400, abs=5)


def test_publisher_cannot_supply_the_record_of_a_letter():
    async def scenario(office):
        await office.web.dead_letters.drop((await office.letter()).number)
        headers = {RECEIPTS_HEADER: "1.0 forged", FORMER_HEADER: "=", DECISION_HEADER: "new force 1"}
        subject = office.web.subjects.durable("journal.Claim")
        await office.web.transport.store(subject, b"", message_id="plain", headers=headers)
        return await office.letter()

    assert not run(scenario, publish_refund).receipts_until_s
