"""A step waits out its own outage, whether or not a caller waits."""

import asyncio
from contextlib import suppress

import pytest

from agentbus import Agent, AgentBusError, DeadlineExceeded, HandlerFailed, Node, Refused, on, rpc
from agentbus._turns import _outage_waits
from agentbus.errors import ConfigurationError
from agentbus.storage.turns import step_in_pieces
from agentbus.testing import Cluster, Simulation
from tests.support.failure_kinds import http_error

from .banking import Bank, Credit, Payout, Teller, Wallets, by_job, by_request, by_step, credit, run


def office(work, bank, durable=True):
    class Office(Agent):
        @rpc(Payout, Payout, durable=durable, join=lambda parts: parts[-1], concurrency=1)
        async def pay(self, _, ctx):
            yield Payout(text="accepted")
            await work(ctx, bank.pay)
            yield Payout(text="done")

    return Office()


async def leave(node, **options):
    async with node.stream(Payout(), Payout, to="office", **options) as answer:
        await anext(answer)
    return answer.id


def status_after(work, bank, *, durable=True, present=(), late=()):
    """Return the status of an abandoned turn. The `late` agents start after five seconds."""

    async def scenario(sim):
        web = await sim.node("web", agents=present)
        await sim.node("office", agents=[office(work, bank, durable)])
        turn = await leave(web)
        await sim.sleep(5)
        await sim.node("late", agents=late)
        await sim.sleep(20)
        return (await web.turn_state(turn if durable is True else durable(None), Payout)).status

    return Simulation(seed=1).run(scenario)


async def pay_both(ctx, pay):
    await by_step(ctx, pay, "a")
    await by_step(ctx, pay, "b")


@pytest.mark.parametrize(
    ("errors", "calls"),
    [
        ([TimeoutError] * 6, 7),
        ([http_error(500), http_error(409)], 3),
        ([http_error(409)], 1),
        ([TimeoutError, KeyError], 2),
        ([Refused("closed")], 1),
    ],
)
def test_only_the_step_with_the_outage_runs_again_and_keeps_its_key(errors, calls):
    runs = []

    async def work(ctx, pay):
        runs.append(ctx.node)
        await pay_both(ctx, pay)

    bank = Bank(takes_s=0, b=list(errors))
    run(work, bank)
    assert (bank.calls, bank.paid, len(runs)) == (["a", *"b" * calls], ["a", "b"], 1)


@pytest.mark.parametrize("durable", [True, lambda _: "may"])
def test_turn_without_a_caller_outlasts_an_outage(durable):
    assert status_after(pay_both, Bank(b=[TimeoutError()]), durable=durable) == "completed"


def wrapped_timeout():
    error = RuntimeError("the client has failed")
    error.__context__ = TimeoutError()
    return error


@pytest.mark.parametrize(
    ("error", "attempts"),
    [
        (TimeoutError(), 5),
        (http_error(502), 5),
        (wrapped_timeout(), 5),
        (ConnectionRefusedError(), 8),
        (http_error(503), 8),
    ],
)
def test_step_without_a_key_gets_five_attempts_if_each_may_have_had_an_effect(error, attempts):
    mails = []

    def mail():
        mails.append("mail")
        if len(mails) < 8:
            raise error

    run(lambda ctx, _: ctx.step("mail", mail), Bank())
    assert len(mails) == attempts


@pytest.mark.parametrize(("patience_s", "crash_at_call"), [(0, 0), (20, 0), (300, 8)])
def test_fallback_runs_after_the_patience_which_a_crash_does_not_restart(patience_s, crash_at_call):
    async def work(ctx, pay):
        began_s = await ctx.step("now", ctx.clock)
        try:
            await ctx.step("pay", pay, ctx, "a", patience_s=patience_s)
        except ConnectionError:
            return round(ctx.clock() - began_s)

    bank = Bank(takes_s=0, a=[ConnectionError] * 99)
    assert run(work, bank, crash_at_call=crash_at_call) == (str(patience_s), [])


@pytest.mark.parametrize("patience_s", [-1, float("nan"), "1"])
def test_invalid_patience_is_refused(patience_s):
    async def work(ctx, pay):
        with pytest.raises(ConfigurationError, match="0 or more seconds"):
            await ctx.step("pay", pay, ctx, "a", patience_s=patience_s)

    assert run(work, Bank()) == ("None", [])


@pytest.mark.parametrize("wraps", [False, True])
def test_only_the_innermost_step_waits(wraps):
    attempts = []

    async def outer(ctx, pay):
        attempts.append("outer")
        try:
            await ctx.step("inner", pay, ctx, "a", patience_s=10)
        except ConnectionError as error:
            raise TimeoutError if wraps else error from error

    run(lambda ctx, pay: ctx.step("outer", outer, ctx, pay), Bank(a=[ConnectionError] * 99))
    assert attempts == ["outer"]


def test_further_attempt_keeps_its_inner_steps_and_sends_its_messages_once():
    async def outer(ctx, pay):
        await credit(ctx, 5)
        try:
            await by_step(ctx, pay, "a")
        except KeyError:
            await by_step(ctx, pay, "fallback")
        await pay(ctx, "b")

    async def work(ctx, pay):
        await ctx.step("outer", outer, ctx, pay)
        return await credit(ctx, 0)

    bank = Bank(a=[KeyError], b=[TimeoutError] * 2)
    assert (run(work, bank), bank.calls) == (("5", []), ["a", "fallback", "b", "b", "b"])


@pytest.mark.parametrize("send", [by_request, by_job])
@pytest.mark.parametrize("in_step", [False, True])
def test_absent_receiver_is_awaited(send, in_step):
    async def work(ctx, pay):
        await by_step(ctx, pay, "a")
        await (ctx.step("b", send, ctx, pay, "b") if in_step else send(ctx, pay, "b"))

    bank = Bank()
    assert status_after(work, bank, late=[Teller(bank)]) == "completed"
    assert bank.calls == ["a", "b"]


def test_step_that_has_undone_its_request_does_not_wait():
    async def saga(ctx, pay):
        await credit(ctx, -5)
        try:
            await pay(ctx, "a")
        except ConnectionError:
            await credit(ctx, 5)
            raise

    bank = Bank(a=[ConnectionError])
    error, _ = run(lambda ctx, pay: ctx.step("saga", saga, ctx, pay), bank)
    assert (error.error_type, bank.calls) == ("ConnectionError", ["a"])


@pytest.mark.parametrize("undo", [by_step, lambda *args: asyncio.gather(by_step(*args))], ids=["step", "gather"])
def test_compensation_outlasts_its_own_outage(undo):
    async def work(ctx, pay):
        try:
            await ctx.step("b", pay, ctx, "b", patience_s=0)
        except AgentBusError:
            await asyncio.gather(ctx.step("mail", pay, ctx, "mail"), undo(ctx, pay, "refund"), ctx.step("log", str))
            raise

    bank = Bank(b=[ConnectionError], mail=[ConnectionError], refund=[ConnectionError])
    run(work, bank)
    assert sorted(bank.calls) == ["b", "mail", "mail", "refund", "refund"]


@pytest.mark.parametrize("refuses_after_s", [2, 100])
@pytest.mark.parametrize("error_in_step", [True, False])
def test_waiting_step_gives_up_once_the_handler_reacts_to_another_branch(refuses_after_s, error_in_step):
    def refuse():
        raise Refused("not insurable")

    async def insure(ctx):
        await ctx.sleep(refuses_after_s)
        await ctx.step("insure", refuse) if error_in_step else refuse()

    async def work(ctx, pay):
        try:
            await asyncio.gather(by_step(ctx, pay, "ship"), insure(ctx))
        except Refused:
            await by_step(ctx, pay, "refund")
            await ctx.sleep(120)

    bank = Bank(takes_s=0, ship=[ConnectionError] * 99)
    assert (run(work, bank), bank.calls[-1]) == (("None", []), "refund")


def test_fallback_within_one_branch_lets_the_other_branch_wait():
    async def with_fallback(ctx, pay):
        try:
            await by_step(ctx, pay, "a")
        except KeyError:
            await by_step(ctx, pay, "fallback")

    async def work(ctx, pay):
        await asyncio.gather(by_step(ctx, pay, "ship"), with_fallback(ctx, pay))

    assert run(work, Bank(a=[KeyError], ship=[ConnectionError] * 3)) == ("None", [])


def test_timeout_around_a_waiting_step_expires():
    async def work(ctx, pay):
        with suppress(TimeoutError):
            async with asyncio.timeout(100):
                await ctx.step("a", pay, ctx, "a")
        return await by_step(ctx, pay, "b")

    bank = Bank(takes_s=0, a=[http_error(429, "70")] * 9)
    assert (run(work, bank), bank.calls) == (("b", []), ["a", "a", "b"])


def test_called_turn_waits_and_its_caller_joins_it():
    bank = Bank(b=[TimeoutError] * 4)
    inner = {"teller": office(pay_both, bank)}
    assert status_after(lambda ctx, pay: by_request(ctx, pay, ""), bank, present=inner) == "completed"
    assert (bank.calls, bank.paid) == (list("abbbbb"), ["a", "b"])


@pytest.mark.parametrize("signed", [False, True])
@pytest.mark.parametrize("retry_after", ["1", "100"], ids=["in its handler", "parked"])
def test_timeout_of_a_waiting_caller_names_the_step_and_its_error(retry_after, signed):
    async def scenario(sim):
        web = await sim.node("web")
        await sim.node("office", agents=[office(pay_both, bank)])
        for _ in range(2):
            with pytest.raises(DeadlineExceeded, match=r"step 'b' waits out an outage, after HTTPError\)"):
                await web.request(Payout(), Payout, to="office", id="may", timeout_s=10)

    bank = Bank(takes_s=0, b=[http_error(503, retry_after)] * 99)
    Simulation(seed=1, signed=signed).run(scenario)


def test_waiting_turn_frees_its_slot_and_can_be_cancelled():
    async def scenario(sim):
        node = await sim.node("office", agents=[office(lambda ctx, _: ctx.step("a", credit, ctx, 5), Bank())])
        turns = [await leave(node) for _ in range(3)]
        await node.cancel(turns[0])
        await sim.stop("office")
        node = await sim.node("new", agents=[office(lambda ctx, _: ctx.step("a", credit, ctx, 5), Bank()), Wallets()])
        await sim.sleep(20)
        assert [(await node.turn_state(turn, Payout)).status for turn in turns] == ["cancelled", *["completed"] * 2]
        assert await credit(node, 0) == 10
        assert sum("waits out an outage" in each["event"] and each["node"] == "office" for each in sim.logs) == 1

    Simulation(seed=1).run(scenario)


@pytest.mark.parametrize("concurrency", [1, 8], ids=["parked", "in its handler"])
@pytest.mark.parametrize(("again", "expected"), [("again", ["a", "again", "a", "b"]), (None, ["a", "b"])])
def test_streaming_step_restarts_after_an_outage(again, expected, concurrency):
    async def pieces(ctx):
        yield "a"
        yield await bank.pay(ctx, "b")

    class Office(Agent):
        @rpc(Payout, Payout, durable=True, concurrency=concurrency)
        async def pay(self, _, ctx):
            async for piece in step_in_pieces(ctx, "words", pieces, ctx, again=again):
                yield Payout(text=piece)

    async def scenario(sim):
        node = await sim.node("office", agents=[Office()])
        async with node.stream(Payout(), Payout, to="office") as parts:
            return [part.text async for part in parts]

    bank = Bank(b=[http_error(503, "5")])
    assert Simulation(seed=1).run(scenario) == expected


@pytest.mark.slow
def test_step_makes_no_attempt_after_its_receipts_have_expired():
    async def scenario(sim):
        web = await sim.node("web")
        await sim.node("old", agents=[office(pay_both, bank)])
        turn = await leave(web)
        await sim.until(lambda: len(bank.calls) == 2)
        await sim.sleep(0.1)
        sim.crash("old")
        await sim.skip(25 * 3600)
        await sim.node("new", agents=[office(pay_both, bank)])
        await sim.sleep(20)
        return (await web.turn_state(turn, Payout)).error.error_type

    bank = Bank(takes_s=0, b=[TimeoutError])
    assert (Simulation(seed=1).run(scenario), bank.calls) == ("TimeoutError", ["a", "b"])


@pytest.mark.slow
def test_each_outage_has_its_own_time_and_growing_delays(monkeypatch):
    async def scenario(sim):
        async def status_in(seconds):
            await sim.skip(seconds)
            return (await node.turn_state(turn, Payout)).status

        node = await sim.node("office", agents=[office(pay_both, bank)])
        turn = await leave(node)
        await sim.skip(200)
        bank.errors["a"].clear()
        assert await status_in(1180) == "running"
        assert await status_in(120) == "failed"

    bank = Bank(takes_s=0, a=[TimeoutError() for _ in range(99)], b=[TimeoutError() for _ in range(99)])
    monkeypatch.setattr(_outage_waits, "PATIENCE_S", _outage_waits.MARGIN_S + 1200)
    Simulation(seed=1).run(scenario)
    assert 30 < bank.calls.count("b") < 50


@pytest.mark.parametrize(
    "work",
    [pay_both, lambda ctx, pay: pay(ctx, "a"), lambda ctx, pay: asyncio.gather(by_step(ctx, pay, "a"))],
    ids=["step", "handler", "task"],
)
def test_generator_exit_fails_the_turn(work):
    bank = Bank(a=[GeneratorExit()])
    assert (status_after(work, bank), bank.calls) == ("failed", ["a"])


def test_generator_exit_is_a_bug_in_other_work():
    class Broken(Agent):
        @on(Payout, durable="payouts")
        async def note(self, _, ctx):
            raise GeneratorExit

        @rpc(Credit, Credit)
        async def credit(self, _, ctx):
            raise GeneratorExit

    async def scenario(sim):
        node = await sim.node("office", agents={"wallets": Broken()})
        with pytest.raises(HandlerFailed, match="GeneratorExit"):
            await credit(node, 5)
        await node.publish(Payout(), durable=True)
        await sim.sleep(200)
        assert len(await node.dead_letters.ls()) == 1

    Simulation(seed=1).run(scenario)


@pytest.mark.slow
async def test_turn_outlasts_an_outage_on_a_real_server():
    async def work(ctx, pay):
        await has_left.wait()
        await pay_both(ctx, pay)

    has_left = asyncio.Event()
    bank = Bank(takes_s=0, b=[TimeoutError(), TimeoutError()])
    async with Cluster(1) as cluster, Node(cluster.url, agents=[office(work, bank)]) as node:
        async with Node(cluster.url) as web:
            turn = await leave(web)
        has_left.set()
        async with node.follow(turn, Payout) as parts:
            assert [part.text async for part in parts] == ["accepted", "done"]
    assert (bank.calls, bank.paid) == (list("abbb"), ["a", "b"])
