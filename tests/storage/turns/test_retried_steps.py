"""An equal call after an error keeps its key or stops the turn, and a reopened turn repeats the right steps."""

import asyncio
from contextlib import suppress
from functools import partial

import pytest

from agentbus import AgentBusError, Refused
from tests.support.failure_kinds import http_error

from .banking import Bank, Payout, at_once, by_job, by_request, credit, has_stopped, run


async def insist(ctx, function, *args):
    for _ in range(2):
        with suppress(AgentBusError):
            return await ctx.step("pay", function, *args, patience_s=0)
    return await ctx.step("pay", function, *args, patience_s=0)


async def pay_twice(ctx, pay):
    for _ in range(2):
        await insist(ctx, pay, ctx, "ann")


@pytest.mark.parametrize("crash_at_call", [0, 2, 3, 4])
def test_retries_share_a_key_and_a_call_after_a_success_has_a_new_key(crash_at_call):
    bank = Bank(ann=[TimeoutError, http_error(500)])
    run(pay_twice, bank, crash_at_call=crash_at_call)
    assert bank.paid == ["ann", "ann"]


def test_reopened_retry_loop_keeps_its_key():
    bank = Bank(ann=[TimeoutError] * 3)
    assert run(pay_twice, bank, requests=2) == ("None", [])
    assert bank.paid == ["ann", "ann"]


class SoldOut(Exception):
    pass


@pytest.mark.parametrize(
    ("errors", "crash_at_call", "keys"),
    [
        ([asyncio.IncompleteReadError(b"", 1)], 0, 1),
        ([ExceptionGroup("", [ValueError(), TimeoutError()])], 0, 1),
        ([ValueError], 0, 1),
        ([SoldOut], 0, 1),
        ([Refused], 0, 2),
        ([TimeoutError, http_error(401)], 0, 1),
        ([TimeoutError, http_error(402)], 0, 2),
        ([http_error(409)], 0, 2),
        ([http_error(409)], 1, 1),
    ],
)
def test_key_is_kept_until_the_outcome_is_known(errors, crash_at_call, keys):
    bank = Bank(ann=list(errors))
    run(lambda ctx, pay: insist(ctx, pay, ctx, "ann"), bank, crash_at_call=crash_at_call)
    assert len(bank.paid) == keys


@pytest.mark.parametrize("send", [by_request, by_job, at_once])
def test_unknown_outcome_is_passed_on_to_the_calling_step(send):
    bank = Bank(ann=[http_error(500), http_error(409)])
    assert run(lambda ctx, pay: insist(ctx, send, ctx, pay, "ann"), bank, teller=True) == ("ann", [])
    assert bank.paid == ["ann"]


@pytest.mark.parametrize("argument", [object(), {"notes": [object()]}])
def test_retry_with_the_same_objects_keeps_its_key(argument):
    bank = Bank(ann=[ValueError])
    assert run(lambda ctx, pay: insist(ctx, pay, ctx, "ann", argument), bank) == ("ann", [])
    assert bank.paid == ["ann"]


async def post(ctx, pay, body):
    body["key"] = ctx.idempotency_key
    await pay(ctx, "ann")


async def with_new_objects(ctx, pay):
    for _ in range(2):
        with suppress(ValueError):
            await ctx.step("pay", pay, ctx, "ann", object())


async def with_two_lambdas(ctx, pay):
    with suppress(ValueError):
        await ctx.step("pay", lambda: pay(ctx, "ann"))
    await ctx.step("pay", lambda: pay(ctx, "bob"))


@pytest.mark.parametrize("work", [with_new_objects, with_two_lambdas, lambda ctx, pay: insist(ctx, post, ctx, pay, {})])
def test_retry_that_cannot_be_compared_stops_the_turn(work):
    bank = Bank(ann=[ValueError])
    assert has_stopped(run(work, bank), "cannot be compared")
    assert bank.calls == ["ann"]


def test_timeout_around_a_step_is_an_unknown_outcome():
    async def work(ctx, pay):
        for payee, timeout_s in (("ann", 0.5), ("ann", 2), ("bob", 2)):
            with suppress(TimeoutError):
                await asyncio.wait_for(ctx.step("pay", pay, ctx, payee), timeout_s)

    bank = Bank()
    run(work, bank)
    assert bank.paid == ["ann", "bob"]


async def credit_and_pay(ctx, pay):
    await credit(ctx, 5)
    await ctx.step("credit", credit, ctx, 5)
    await insist(ctx, pay, ctx, "ann")
    await at_once(ctx, pay, "bob")


@pytest.mark.slow
@pytest.mark.parametrize("crash_at_call", [0, 3, 4])
def test_retry_repeats_the_keys_of_its_inner_steps_and_its_ids(crash_at_call):
    async def work(ctx, pay):
        await insist(ctx, credit_and_pay, ctx, pay)
        return await credit(ctx, 0)

    bank = Bank(ann=[TimeoutError], bob=[TimeoutError])
    assert run(work, bank, crash_at_call=crash_at_call) == ("10", [])
    assert bank.paid == ["ann", "bob"]


@pytest.mark.slow
def test_retry_keeps_the_results_of_its_inner_steps():
    async def order(ctx, pay):
        await ctx.step("charge", pay, ctx, "ann")
        await ctx.step("ship", pay, ctx, "bob", await ctx.step("random", ctx.rng.random), patience_s=0)

    bank = Bank(bob=[TimeoutError] * 2)
    run(lambda ctx, pay: insist(ctx, order, ctx, pay), bank)
    assert bank.paid == ["ann", "bob"]


def test_retry_whose_inner_step_differs_stops_the_turn():
    async def order(ctx, pay):
        await ctx.step("charge", pay, ctx, "ann", ctx.rng.random())
        await at_once(ctx, pay, "bob")

    bank = Bank(bob=[ValueError])
    assert has_stopped(run(lambda ctx, pay: insist(ctx, order, ctx, pay), bank), "before it has repeated")
    assert bank.calls == ["ann", "bob"]


BETWEEN = {
    "step": lambda ctx: ctx.step("void", str),
    "task": lambda ctx: asyncio.gather(ctx.step("void", str)),
    "request": lambda ctx: credit(ctx, 5),
    "event": lambda ctx: ctx.publish(Payout(), durable=True),
    "pause": lambda ctx: ctx.step("pause", asyncio.sleep, 1),
    "sleep": lambda ctx: ctx.sleep(70),
}


@pytest.mark.parametrize("in_task", [False, True])
@pytest.mark.parametrize("between", BETWEEN)
def test_equal_call_after_a_possible_compensation_stops_the_turn(between, in_task):
    async def work(ctx, pay):
        with suppress(AgentBusError):
            first = ctx.step("pay", pay, ctx, "ann")
            await (asyncio.create_task(first) if in_task else first)
        await BETWEEN[between](ctx)
        await ctx.step("pay", pay, ctx, "ann")

    bank = Bank(ann=[ValueError])
    assert has_stopped(run(work, bank), "another step may have undone it") == (between not in ("pause", "sleep"))
    assert bank.paid == ["ann"]


@pytest.mark.parametrize("suffix", ["", "-charge"])
def test_key_of_the_turn_in_an_argument_counts_as_used(suffix):
    def charge(key):
        raise ValueError(key)

    async def work(ctx, pay):
        key = ctx.idempotency_key + suffix
        for _ in range(2):
            with suppress(ValueError):
                await ctx.step("charge", charge, key)
            await ctx.step("void", str)

    assert has_stopped(run(work, Bank()), "another step may have undone it")


@pytest.mark.slow
def test_step_that_has_not_used_its_key_may_be_called_again_after_another_step():
    async def take():
        if not bank.calls:
            raise SoldOut

    async def work(ctx, pay):
        with suppress(SoldOut):
            await ctx.step("take", take)
        await at_once(ctx, pay, "restock")
        await ctx.step("take", take)

    bank = Bank()
    assert run(work, bank) == ("None", [])


def test_other_branches_and_other_retries_are_not_compensations():
    async def branch(ctx, pay, payee):
        with suppress(AgentBusError):
            await at_once(ctx, pay, payee)
        await asyncio.sleep(1 + 3 * "ab".index(payee))
        await at_once(ctx, pay, payee)
        await ctx.step("report", str, payee)

    async def work(ctx, pay):
        await asyncio.gather(*(branch(ctx, pay, payee) for payee in "ab"))
        for _ in range(2):
            await asyncio.gather(*(at_once(ctx, pay, payee) for payee in "cd"), return_exceptions=True)

    bank = Bank(**{payee: [TimeoutError] for payee in "abcd"})
    assert run(work, bank) == ("None", [])
    assert bank.paid == list("abcd")


def test_retry_keeps_its_key_after_a_wrapped_timeout_and_after_a_result_that_cannot_be_stored():
    async def client(ctx, pay):
        try:
            return [await pay(ctx, "ann"), object()]
        except TimeoutError:
            raise RuntimeError("no connection")  # noqa: B904 - as some libraries do

    bank = Bank(ann=[TimeoutError])
    run(lambda ctx, pay: insist(ctx, client, ctx, pay), bank)
    assert (len(bank.calls), bank.paid) == (3, ["ann"])


def test_step_that_has_undone_its_request_is_not_repeated():
    async def order(ctx, pay):
        await credit(ctx, -5)
        try:
            await pay(ctx, "ann")
        except TimeoutError:
            await credit(ctx, 5)
            raise

    async def work(ctx, pay):
        await insist(ctx, order, ctx, pay)
        return await credit(ctx, 0)

    bank = Bank(ann=[TimeoutError] * 2)
    assert has_stopped(run(work, bank), "may have undone its work")
    assert bank.calls == ["ann"]


def test_step_that_polls_an_entity_gets_new_replies():
    async def poll(ctx):
        if not await credit(ctx, 0):
            raise TimeoutError("not yet")

    async def work(ctx, pay):
        await asyncio.gather(ctx.step("poll", poll, ctx), ctx.step("top up", top_up, ctx))

    async def top_up(ctx):
        await asyncio.sleep(5)
        await credit(ctx, 5)

    assert run(work, Bank()) == ("None", [])


async def saga(ctx, pay, wraps=False):
    await ctx.step("flight", pay, ctx, "flight")
    try:
        await at_once(ctx, pay, "hotel")
    except AgentBusError as error:
        await at_once(ctx, pay, "undo")
        if wraps:
            raise ConnectionError(error.text) from error
        raise


async def nested_saga(ctx, pay):
    await ctx.step("trip", saga, ctx, pay)


def test_step_that_has_undone_its_inner_steps_is_not_retried():
    bank = Bank(hotel=[ConnectionError])
    assert has_stopped(run(lambda ctx, pay: insist(ctx, saga, ctx, pay), bank), "may have undone it")
    assert bank.calls == ["flight", "hotel", "undo"]


@pytest.mark.parametrize("work", [saga, nested_saga])
@pytest.mark.parametrize(("undo", "crash_at_call"), [([ConnectionError], 0), ([], 3)])
def test_saga_completes_its_compensation_and_then_fails_for_good(work, undo, crash_at_call):
    bank = Bank(hotel=[ConnectionError], undo=list(undo))
    error, _ = run(work, bank, requests=3, crash_at_call=crash_at_call)
    assert not error.retryable
    assert bank.calls == ["flight", "hotel", "undo", "undo"]


def test_followed_error_is_kept_although_the_error_of_the_turn_has_the_same_text():
    bank = Bank(hotel=[ConnectionError("down")])
    run(partial(saga, wraps=True), bank, requests=2)
    assert bank.calls == ["flight", "hotel", "undo"]


def test_reopened_turn_repeats_all_failed_steps_of_a_fan_out():
    async def later(ctx, pay, payee):
        await asyncio.sleep(2 * "abcd".index(payee))
        await ctx.step("inner", pay, ctx, payee, patience_s=0)

    async def work(ctx, pay):
        steps = [ctx.step("pay", later, ctx, pay, payee) for payee in "abcd"]
        for result in await asyncio.gather(*steps, return_exceptions=True):
            if result:
                raise result

    bank = Bank(a=[ConnectionError], c=[ConnectionError])
    assert run(work, bank, requests=2) == ("None", [])
    assert (bank.calls, bank.paid) == (list("abcdac"), list("abcd"))
