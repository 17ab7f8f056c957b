"""A replayed call finds its own step by its arguments, or else by its position."""

import asyncio
import contextvars
from contextlib import suppress
from functools import partial

import pytest

from agentbus import AgentBusError
from agentbus.storage.turns import step_in_pieces
from agentbus.testing import Simulation

from .banking import Bank, Payout, credit, office, run

PAYEES = list("abcdef")


def with_arguments(ctx, pay, payee):
    return ctx.step("pay", pay, ctx, payee)


def with_closure(ctx, pay, payee):
    return ctx.step("pay", lambda: pay(ctx, payee))


def with_time(ctx, pay, payee):
    return ctx.step("pay", pay, ctx, payee, ctx.clock())


def with_object(ctx, pay, payee):
    return ctx.step("pay", pay, ctx, payee, object())


def nested(ctx, pay, payee):
    return ctx.step("outer", with_arguments, ctx, pay, payee)


async def streamed(ctx, pay, payee):
    async def pieces():
        yield await pay(ctx, payee)

    return "".join([piece async for piece in step_in_pieces(ctx, "pay", pieces)])


async def fan_out(ctx, pay, step=with_arguments, slots=6, replayed=PAYEES):
    """Return whether each branch has received its own receipt. `replayed` is the order after a takeover."""
    semaphore = asyncio.Semaphore(slots)

    async def branch(payee):
        async with semaphore:
            return await step(ctx, pay, payee) == payee

    return all(await asyncio.gather(*map(branch, PAYEES if ctx.node == "old" else replayed)))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("step", "slots", "replayed", "crash_at_call"),
    [
        *((step, 6, "fedcba", 1) for step in (with_arguments, with_closure, nested, streamed)),
        (with_arguments, 2, "abcdef", 3),
        (with_arguments, 2, "dfcbae", 5),
        (with_arguments, 2, "fedcba", 6),
        (with_arguments, 1, "cbadef", 3),
    ],
)
def test_fan_out_pays_each_payee_once_in_another_order(step, slots, replayed, crash_at_call):
    bank = Bank()
    work = partial(fan_out, step=step, slots=slots, replayed=replayed)
    assert run(work, bank, strict=True, crash_at_call=crash_at_call) == ("True", [])
    assert bank.paid == PAYEES


@pytest.mark.slow
@pytest.mark.parametrize("step", [with_time, with_object])
def test_sequential_calls_that_are_not_equal_are_matched_by_position(step):
    bank = Bank()
    assert run(partial(fan_out, step=step, slots=1), bank, strict=True, crash_at_call=3) == ("True", [])
    assert (bank.calls, bank.paid) == (list("abccdef"), PAYEES)


@pytest.mark.parametrize("step", [with_time, with_object])
def test_overlapping_calls_that_are_not_equal_are_matched_by_position_with_one_warning(step):
    bank = Bank()
    reply, (warning,) = run(partial(fan_out, step=step, slots=2), bank, crash_at_call=4)
    assert (reply, bank.paid) == ("True", PAYEES)
    assert (warning["behavior"], warning["step"]) == ("pay", "pay")


def test_call_whose_step_was_given_to_another_call_fails_a_strict_turn_or_causes_a_warning():
    async def work(ctx, pay):
        for payee in "abc" if ctx.node == "old" else "cab":
            await with_arguments(ctx, pay, payee)

    bank = Bank()
    error, _ = run(work, bank, strict=True, crash_at_call=2, requests=2)
    assert "in another order" in str(error)
    assert bank.calls == ["a", "b"]
    _, (warning,) = run(work, Bank(), crash_at_call=2)
    assert "in another order" in warning["event"]


def loop(recorded, replayed, *, strict, pauses):
    """Return the number of the step whose result each replayed call gets, and the warnings."""

    async def work(ctx, pay):
        results = ""
        for argument in recorded if ctx.node == "old" else replayed:
            results += str(await ctx.step("count", count_call, ctx, argument))
            if pauses:
                await ctx.step("pause", asyncio.sleep, 1)
        await with_arguments(ctx, pay, "a")
        return results

    return run(work, Bank(), strict=strict, crash_at_call=1)


async def count_call(ctx, _):
    return await ctx.step("credit", credit, ctx, 1)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("recorded", "replayed", "strict", "pauses", "results"),
    [
        ("abc", "ccc", None, False, "123"),
        ("abcd", "cdcd", None, True, "1234"),
        ("abb", "bbb", True, False, "123"),
        ("abc", "cccc", True, True, "1234"),
        ("abc", "cba", True, False, "321"),
        ("abc", "bca", True, True, "231"),
    ],
)
def test_loop_gets_its_own_results_if_a_call_equals_a_later_call(recorded, replayed, strict, pauses, results):
    assert loop(recorded, replayed, strict=strict, pauses=pauses) == (results, [])


@pytest.mark.slow
def test_loop_that_has_skipped_calls_fails_a_strict_turn_or_causes_a_warning():
    error, _ = loop("abc", "cd", strict=True, pauses=True)
    assert "in another order" in str(error)
    _, (warning,) = loop("abc", "bcd", strict=None, pauses=True)
    assert "in another order" in warning["event"]


async def transfer(ctx, pay, payee):
    return await pay(ctx, payee)


async def renamed_transfer(ctx, pay, payee):
    return await pay(ctx, payee)


def with_renamed_function(ctx, pay, payee):
    return ctx.step("pay", transfer if ctx.node == "old" else renamed_transfer, ctx, pay, payee)


def with_edited_lambda(ctx, pay, payee):
    return ctx.step("pay", (lambda: pay(ctx, payee)) if ctx.node == "old" else (lambda: pay(ctx, payee, "EUR")))


@pytest.mark.slow
@pytest.mark.parametrize("step", [with_renamed_function, with_edited_lambda])
def test_strict_fan_out_continues_with_a_changed_function(step):
    bank = Bank()
    assert run(partial(fan_out, step=step, slots=2), bank, strict=True, crash_at_call=4) == ("True", [])
    assert bank.paid == PAYEES


def test_strict_fan_out_fails_if_only_the_changed_functions_distinguish_its_calls():
    async def work(ctx, pay):
        old = (lambda: pay(ctx, "a"), lambda: pay(ctx, "b"))
        new = (lambda: pay(ctx, "b", "EUR"), lambda: pay(ctx, "a", "EUR"))
        await asyncio.gather(*(ctx.step("pay", each) for each in (old if ctx.node == "old" else new)))

    assert "Name each step" in str(run(work, Bank(), strict=True, crash_at_call=2)[0])


def test_message_outside_a_step_causes_a_warning_in_a_replay_after_a_day():
    async def work(ctx, pay):
        await ctx.publish(Payout(), durable=True)
        await with_arguments(ctx, pay, "a")

    async def scenario(sim):
        bank = Bank()
        node = await sim.node("old", agents=[office(work, bank)])
        with suppress(AgentBusError):
            await node.request(Payout(), Payout, to="office", timeout_s=0.5)
        sim.crash("old")
        await sim.skip(25 * 3600)
        await sim.node("new", agents=[office(work, bank)])
        await sim.until(lambda: len(bank.calls) == 2)
        return sum("outside its steps" in entry["event"] for entry in sim.logs)

    assert Simulation(seed=1).run(scenario) == 1


def test_strict_fan_out_that_cannot_be_replayed_causes_a_warning_in_its_first_run():
    _, (warning,) = run(partial(fan_out, step=with_object), Bank(), strict=True)
    assert "will fail if it is replayed" in warning["event"]


def test_key_of_the_turn_in_a_closure_causes_a_warning():
    async def work(ctx, pay):
        key = ctx.idempotency_key
        await ctx.step("a", lambda: key)
        await ctx.step("b", lambda key=key: key)

    assert len(run(work, Bank())[1]) == 1


def test_strict_step_cannot_read_its_key_without_its_context_variables():
    async def work(ctx, pay):
        await ctx.step("pay", contextvars.Context().run, lambda: ctx.idempotency_key)

    assert "asyncio.to_thread" in str(run(work, Bank(), strict=True)[0])
    assert run(work, Bank())[0] == "None"


def test_strict_turn_fails_if_a_semaphore_holds_back_the_recorded_calls_even_if_the_error_is_caught():
    async def work(ctx, pay):
        with suppress(AgentBusError):
            await fan_out(ctx, pay, slots=2, replayed="fedcba")
        with suppress(AgentBusError):
            await ctx.step("fall back", pay, ctx, "z")

    bank = Bank()
    error, _ = run(work, bank, strict=True, crash_at_call=2)
    assert "Name each step after its item" in str(error)
    assert bank.calls == ["a", "b"]


@pytest.mark.parametrize(
    ("argument", "strict", "warnings"),
    [
        (lambda key, payee: key, None, 1),
        (lambda key, payee: {"Idempotency-Key": key}, True, 1),
        (lambda key, payee: key, False, 0),
        (lambda key, payee: key + payee, None, 0),
    ],
)
def test_key_of_the_turn_as_an_argument_of_several_steps_causes_a_warning(argument, strict, warnings):
    async def work(ctx, pay):
        for payee in "abc":
            await ctx.step("pay", str, argument(ctx.idempotency_key, payee))

    assert len(run(work, Bank(), strict=strict)[1]) == warnings
