"""A replayed call finds its own step by its name and its arguments, and a replay that differs stops."""

import asyncio
import contextvars
from contextlib import suppress
from functools import partial

import pytest

from agentbus import AgentBusError, Refused
from agentbus.storage.turns import step_in_pieces

from .banking import Bank, by_step, credit, has_stopped, run

PAYEES = list("abcdef")


def with_arguments(ctx, pay, payee):
    return ctx.step("pay", pay, ctx, payee)


def with_closure(ctx, pay, payee):
    return ctx.step("pay", lambda: pay(ctx, payee))


def with_time(ctx, pay, payee):
    return ctx.step("pay", pay, ctx, payee, ctx.clock())


def with_object(ctx, pay, payee):
    return ctx.step("pay", pay, ctx, payee, object())


def with_own_name(ctx, pay, payee):
    return ctx.step(f"pay {payee}", pay, ctx, payee)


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
        *((step, 6, "fedcba", 1) for step in (with_arguments, with_closure, with_time, with_object, nested, streamed)),
        (with_arguments, 2, "abcdef", 3),
        (with_own_name, 2, "fedcba", 2),
        (with_own_name, 1, "fedcba", 3),
        (with_arguments, 2, "fedcba", 6),
        (with_arguments, 1, "cbadef", 3),
    ],
)
def test_fan_out_pays_each_payee_once_in_another_order(step, slots, replayed, crash_at_call):
    bank = Bank()
    work = partial(fan_out, step=step, slots=slots, replayed=replayed)
    assert run(work, bank, crash_at_call=crash_at_call) == ("True", [])
    assert bank.paid == PAYEES


@pytest.mark.parametrize("step", [with_arguments, with_closure, with_time, with_object])
def test_loop_gets_its_own_results_in_another_order(step):
    async def work(ctx, pay):
        return {payee: await step(ctx, pay, payee) for payee in ("abc" if ctx.node == "old" else "cba")}

    bank = Bank()
    assert run(work, bank, crash_at_call=3) == (str({payee: payee for payee in "cba"}), [])
    assert bank.calls == list("abcc")


class Customer:
    def __init__(self, name):
        self.name = name


async def pay_customer(ctx, pay, customer):
    return await pay(ctx, customer.name)


@pytest.mark.parametrize(("slots", "stops"), [(1, False), (2, True)])
def test_calls_with_only_opaque_arguments_are_matched_by_position_unless_they_have_overlapped(slots, stops):
    def step(ctx, pay, payee):
        return ctx.step("pay", pay_customer, ctx, pay, Customer(payee))

    bank = Bank()
    outcome = run(partial(fan_out, step=step, slots=slots), bank, crash_at_call=4)
    assert has_stopped(outcome, "Name each step") if stops else (outcome, bank.paid) == (("True", []), PAYEES)


def test_call_whose_step_was_given_to_another_call_stops_the_turn():
    async def work(ctx, pay):
        for name in "abc" if ctx.node == "old" else "cab":
            item = {"name": name}
            await ctx.step("pay", lambda: pay(ctx, item["name"]))  # noqa: B023

    bank = Bank()
    assert has_stopped(run(work, bank, crash_at_call=2), "Name each step")
    assert bank.calls == ["a", "b"]


def changed(ctx, old, new):
    return old if ctx.node == "old" else new


CHANGES = {
    "argument": lambda ctx, pay: ctx.step("pay", pay, ctx, changed(ctx, "a", "b")),
    "captured value": lambda ctx, pay: with_closure(ctx, pay, changed(ctx, "a", "b")),
    "formatted time": lambda ctx, pay: ctx.step("pay", pay, ctx, "a", f"{ctx.clock():.3f}"),
    "name": lambda ctx, pay: ctx.step(changed(ctx, "pay", "charge"), pay, ctx, "a"),
    "name and argument": lambda ctx, pay: ctx.step(*changed(ctx, ("a", pay, ctx, "a"), ("b", transfer, ctx, pay, "b"))),
}


@pytest.mark.parametrize("place", [lambda call: call, asyncio.gather], ids=["direct", "task"])
@pytest.mark.parametrize("change", CHANGES)
def test_changed_call_stops_the_turn_even_if_the_error_is_caught(change, place):
    async def work(ctx, pay):
        with suppress(AgentBusError):
            await place(CHANGES[change](ctx, pay))
        with suppress(AgentBusError):
            await by_step(ctx, pay, "fallback")

    bank = Bank()
    assert has_stopped(run(work, bank, crash_at_call=1), "before it has repeated a recorded one")
    assert bank.calls == ["a"]


def test_renamed_step_that_has_moved_behind_a_recorded_step_stops_the_turn():
    async def work(ctx, pay):
        for name, payee in changed(ctx, [("pay", "a"), ("mail", "b")], [("mail", "b"), ("charge", "a")]):
            await ctx.step(name, pay, ctx, payee)

    assert has_stopped(run(work, Bank(), crash_at_call=2), "Recorded: step 'pay'")


async def skip_a_compensation(ctx, pay):
    try:
        if ctx.node == "old":
            raise ConnectionError
    except ConnectionError:
        await by_step(ctx, pay, "refund")
    await by_step(ctx, pay, "report")


async def return_early(ctx, pay):
    if ctx.node == "old":
        await by_step(ctx, pay, "a")
        await by_step(ctx, pay, "b")


async def refuse_early(ctx, pay):
    await return_early(ctx, pay)
    raise Refused("the offer has expired")


@pytest.mark.parametrize("is_nested", [False, True])
@pytest.mark.parametrize("work", [skip_a_compensation, return_early])
def test_replay_that_ends_without_a_recorded_step_is_listed(work, is_nested):
    outer = (lambda ctx, pay: ctx.step("outer", work, ctx, pay)) if is_nested else work
    assert has_stopped(run(outer, Bank(), crash_at_call=2), "has ended without a recorded call")


def test_replay_that_refuses_before_a_recorded_step_is_listed():
    assert has_stopped(run(refuse_early, Bank(), crash_at_call=2), "has ended without a recorded call")


def test_steps_of_a_background_task_need_not_be_repeated():
    async def report(ctx):
        while True:
            await asyncio.sleep(0.3)
            await ctx.step("report", credit, ctx, 1)

    async def work(ctx, pay):
        reporting = asyncio.create_task(report(ctx))
        await by_step(ctx, pay, "a")
        reporting.cancel()
        await by_step(ctx, pay, "b")
        await by_step(ctx, pay, "c")

    assert run(work, Bank(), crash_at_call=2) == ("None", [])


def test_replay_that_does_not_cancel_a_step_again_stops():
    async def work(ctx, pay):
        with suppress(TimeoutError):
            await asyncio.wait_for(by_step(ctx, pay, "a"), changed(ctx, 0.5, 1000))
        await by_step(ctx, pay, "b")

    bank = Bank()
    assert has_stopped(run(work, bank, crash_at_call=2), "does not cancel that step")
    assert bank.calls == ["a", "b"]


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
def test_fan_out_continues_with_a_changed_function(step):
    bank = Bank()
    assert run(partial(fan_out, step=step, slots=2), bank, crash_at_call=4) == ("True", [])
    assert bank.paid == PAYEES


def test_step_cannot_read_its_key_without_its_context_variables():
    async def work(ctx, pay):
        await ctx.step("pay", contextvars.Context().run, lambda: ctx.idempotency_key)

    assert "asyncio.to_thread" in str(run(work, Bank())[0])


def captured_headers(ctx, key, payee):
    headers = {"Idempotency-Key": key}
    return ctx.step(payee, lambda: len(headers))


@pytest.mark.parametrize(
    ("step", "stops"),
    [
        (lambda ctx, key, payee: ctx.step(payee, str, key), True),
        (lambda ctx, key, payee: ctx.step("pay", lambda: key + payee), True),
        (lambda ctx, key, payee: ctx.step(payee, str, {"Idempotency-Key": key}), True),
        (captured_headers, True),
        (lambda ctx, key, payee: ctx.step(payee, str, key + payee), False),
    ],
)
def test_two_steps_must_not_receive_the_key_of_the_turn(step, stops):
    async def work(ctx, pay):
        for payee in "ab":
            await step(ctx, ctx.idempotency_key, payee)

    assert has_stopped(run(work, Bank()), "the same idempotency key") == stops
