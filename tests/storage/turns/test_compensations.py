"""A turn is reopened after a failure, unless it may have compensated for that failure."""

import asyncio
from contextlib import AsyncExitStack, suppress

import pytest

from agentbus import AgentBusError
from agentbus.storage.turns import lasting_id

from .banking import Bank, Payout, at_once, by_job, by_request, by_step, run


def run_twice(work, bank):
    return run(work, bank, requests=2, teller=True)[0]


async def directly(ctx, pay, payee):
    await pay(ctx, payee)


async def by_event(ctx, pay, payee):
    await ctx.publish(Payout(text=payee), durable=True)


async def in_new_task(ctx, pay, payee):
    await asyncio.create_task(by_step(ctx, pay, payee))


async def in_group(branches):
    async with asyncio.TaskGroup() as group:
        for branch in branches:
            group.create_task(branch)


async def all_finished(branches):
    for result in await asyncio.gather(*branches, return_exceptions=True):
        if isinstance(result, Exception):
            raise result


@pytest.mark.parametrize(("join", "send"), [(in_group, by_step), (all_finished, by_step), (all_finished, by_job)])
def test_fan_out_behind_a_semaphore_is_completed(join, send):
    async def work(ctx, pay):
        semaphore = asyncio.Semaphore(2)

        async def branch(payee):
            async with semaphore:
                await send(ctx, pay, payee)

        await join(map(branch, "abcde"))

    bank = Bank(b=[KeyError])
    assert run_twice(work, bank) == "None"
    assert bank.paid == list("abcde")


async def undo_in_same_code(ctx, pay):
    try:
        await in_new_task(ctx, pay, "ship")
    finally:
        await in_new_task(ctx, pay, "undo")


async def undo_in_older_task(ctx, pay):
    async def watch():
        await asyncio.wait([shipping])
        await by_step(ctx, pay, "undo")

    shipping = asyncio.create_task(by_step(ctx, pay, "ship"))
    await all_finished([shipping, watch()])


async def undo_in_group(ctx, pay):
    await in_group([undo_in_same_code(ctx, pay), ctx.step("wait", asyncio.sleep, 9)])


async def undo_after_except_block(ctx, pay):
    with suppress(AgentBusError):
        return await by_job(ctx, pay, "ship")
    await by_step(ctx, pay, "undo")
    raise RuntimeError("The order was not shipped.")


async def undo_in_exit_stack(ctx, pay):
    async with AsyncExitStack() as stack:
        stack.push_async_callback(by_request, ctx, pay, "undo")
        await pay(ctx, "ship")


async def undo_in_step(ctx, pay):
    await ctx.step("order", undo_in_exit_stack, ctx, pay)


@pytest.mark.parametrize(
    "work",
    [undo_in_same_code, undo_in_older_task, undo_in_group, undo_after_except_block, undo_in_exit_stack, undo_in_step],
)
def test_indirect_compensation_is_final(work):
    bank = Bank(ship=[KeyError])
    run_twice(work, bank)
    assert bank.calls == ["ship", "undo"]


@pytest.mark.parametrize(
    ("ship", "undo"),
    [(by_step, by_request), (by_step, by_job), (by_step, by_event), (by_request, by_request), (directly, in_new_task)],
)
def test_compensation_is_final_however_the_calls_are_made(ship, undo):
    async def work(ctx, pay):
        try:
            await ship(ctx, pay, "ship")
        except Exception:
            await undo(ctx, pay, "undo")
            raise

    bank = Bank(ship=[KeyError])
    run_twice(work, bank)
    assert bank.calls.count("ship") == 1


@pytest.mark.parametrize(("ship", "error"), [(by_request, KeyError), (by_job, KeyError), (at_once, TimeoutError)])
def test_uncaught_error_of_a_step_or_a_message_is_not_final(ship, error):
    async def work(ctx, pay):
        await by_step(ctx, pay, "debit")
        await ship(ctx, pay, "ship")

    bank = Bank(ship=[error])
    assert run_twice(work, bank) == "None"
    assert (bank.calls, bank.paid) == (["debit", "ship", "ship"], ["debit", "ship"])


@pytest.mark.parametrize("error", [ConnectionError, KeyError])
@pytest.mark.parametrize(("payees", "expected_runs"), [("a", 1), ("", 2)])
def test_error_outside_the_steps_is_final_after_a_step(payees, expected_runs, error):
    runs = []

    async def work(ctx, pay):
        runs.append([await ctx.step("pay", pay, ctx, payee) for payee in payees])
        raise error

    run_twice(work, Bank())
    assert len(runs) == expected_runs


@pytest.mark.parametrize("own_id", [lambda ctx: f"turn {ctx.message_id}", lambda ctx: lasting_id(ctx, "ask")])
def test_reopened_turn_may_pass_its_own_id_to_a_step(own_id):
    async def work(ctx, pay):
        await ctx.step("a", pay, ctx, "a", own_id(ctx))
        await by_step(ctx, pay, "b")

    bank = Bank(b=[KeyError])
    assert (run_twice(work, bank), bank.calls) == ("None", list("abb"))


def test_cancelled_step_that_was_undone_does_not_run_in_a_reopened_turn():
    async def work(ctx, pay):
        with suppress(TimeoutError):
            await asyncio.wait_for(by_step(ctx, pay, "ship"), 0.5)
        await by_step(ctx, pay, "undo")

    bank = Bank(undo=[KeyError])
    assert (run_twice(work, bank), bank.calls) == ("None", ["ship", "undo", "undo"])
