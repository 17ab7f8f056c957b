"""An equal call after an unknown outcome keeps its key, and a reopened turn repeats the right steps."""

import asyncio
from contextlib import suppress
from functools import partial
from urllib.error import HTTPError

import pytest

from agentbus import AgentBusError, Refused

from .banking import Bank, Payout, by_job, by_request, by_step, credit, run


async def insist(ctx, function, *args):
    for _ in range(2):
        with suppress(AgentBusError):
            return await ctx.step("pay", function, *args)
    return await ctx.step("pay", function, *args)


async def pay_twice(ctx, pay):
    for _ in range(2):
        await insist(ctx, pay, ctx, "ann")


@pytest.mark.parametrize("crash_at_call", [0, 2, 3, 4])
def test_retries_share_a_key_and_a_call_after_a_success_has_a_new_key(crash_at_call):
    bank = Bank(ann=[TimeoutError, HTTPError("", 500, "", {}, None)])
    run(pay_twice, bank, crash_at_call=crash_at_call)
    assert bank.paid == ["ann", "ann"]


@pytest.mark.parametrize("strict", [None, True])
def test_reopened_retry_loop_keeps_its_key_without_a_warning(strict):
    bank = Bank(ann=[TimeoutError] * 3)
    assert run(pay_twice, bank, strict=strict, requests=2) == ("None", [])
    assert bank.paid == ["ann", "ann"]


@pytest.mark.parametrize(("error", "argument"), [(Refused, 1), (ValueError, 1), (TimeoutError, object())])
def test_call_has_a_new_key_after_a_known_outcome_or_if_it_is_not_comparable(error, argument):
    bank = Bank(ann=[error])
    _, warnings = run(lambda ctx, pay: insist(ctx, pay, ctx, "ann", argument), bank)
    assert len(warnings) == (error is TimeoutError)
    assert bank.paid == ["ann", "ann"]


def http(status):
    return HTTPError("", status, "", {}, None)


@pytest.mark.parametrize(
    ("errors", "crash_at_call", "keys"),
    [
        ([asyncio.IncompleteReadError(b"", 1)], 0, 1),
        ([ExceptionGroup("", [ValueError(), TimeoutError()])], 0, 1),
        ([TimeoutError, http(401)], 0, 1),
        ([TimeoutError, http(402)], 0, 2),
        ([http(409)], 0, 2),
        ([http(409)], 1, 1),
    ],
)
def test_key_is_kept_until_the_outcome_is_known(errors, crash_at_call, keys):
    bank = Bank(ann=list(errors))
    run(lambda ctx, pay: insist(ctx, pay, ctx, "ann"), bank, crash_at_call=crash_at_call)
    assert len(bank.paid) == keys


@pytest.mark.parametrize("send", [by_request, by_job, by_step])
def test_unknown_outcome_is_passed_on_to_the_calling_step(send):
    bank = Bank(ann=[http(500), http(409)])
    assert run(lambda ctx, pay: insist(ctx, send, ctx, pay, "ann"), bank, teller=True) == ("ann", [])
    assert bank.paid == ["ann"]


def test_retry_whose_argument_has_changed_causes_a_warning():
    async def post(ctx, pay, body):
        body["key"] = ctx.idempotency_key
        await pay(ctx, "ann")

    _, (warning,) = run(lambda ctx, pay: insist(ctx, post, ctx, pay, {}), Bank(ann=[TimeoutError]))
    assert "gets a new idempotency key" in warning["event"]


def test_timeout_around_a_step_is_an_unknown_outcome():
    async def work(ctx, pay):
        for payee, timeout_s in (("ann", 0.5), ("bob", 2), ("ann", 2)):
            with suppress(TimeoutError):
                await asyncio.wait_for(ctx.step("pay", pay, ctx, payee), timeout_s)

    bank = Bank()
    run(work, bank)
    assert bank.paid == ["ann", "bob"]


async def credit_and_pay(ctx, pay):
    await credit(ctx, 5)
    await ctx.step("credit", credit, ctx, 5)
    await insist(ctx, pay, ctx, "ann")
    await ctx.step("pay", pay, ctx, "bob")


@pytest.mark.slow
@pytest.mark.parametrize(("strict", "crash_at_call", "cents"), [(True, 0, "10"), (True, 4, "10"), (None, 5, "20")])
def test_retry_repeats_the_keys_of_its_inner_steps_and_if_strict_its_ids(strict, crash_at_call, cents):
    async def work(ctx, pay):
        await insist(ctx, credit_and_pay, ctx, pay)
        return await credit(ctx, 0)

    bank = Bank(ann=[TimeoutError], bob=[TimeoutError])
    assert run(work, bank, strict=strict, crash_at_call=crash_at_call) == (cents, [])
    assert bank.paid == ["ann", "bob"]


@pytest.mark.slow
def test_strict_retry_keeps_the_results_of_its_inner_steps():
    async def order(ctx, pay):
        await ctx.step("charge", pay, ctx, "ann")
        await ctx.step("ship", pay, ctx, "bob", await ctx.step("time", ctx.clock))

    bank = Bank(bob=[TimeoutError] * 2)
    run(lambda ctx, pay: insist(ctx, order, ctx, pay), bank, strict=True)
    assert bank.paid == ["ann", "bob"]


def test_inner_step_that_is_not_comparable_runs_again_with_a_warning():
    async def remaining(ctx, pay):
        for payee in "bc" if bank.calls else "abc":
            await ctx.step("pay", pay, ctx, payee, object())

    bank = Bank(b=[ConnectionError])
    _, warnings = run(lambda ctx, pay: insist(ctx, remaining, ctx, pay), bank, strict=True)
    assert (bank.calls, len(warnings)) == (list("abbc"), 1)


BETWEEN = {
    "step": lambda ctx: ctx.step("void", str),
    "task": lambda ctx: asyncio.gather(ctx.step("void", str)),
    "request": lambda ctx: credit(ctx, 5),
    "event": lambda ctx: ctx.publish(Payout(), durable=True),
    "pause": lambda ctx: ctx.step("pause", asyncio.sleep, 1),
}


@pytest.mark.parametrize("in_task", [False, True])
@pytest.mark.parametrize(
    ("between", "strict", "keys", "warnings"),
    [
        *((between, None, 2, 1) for between in ("step", "task", "request", "event")),
        ("step", False, 2, 0),
        ("step", True, 1, 0),
        ("pause", None, 1, 0),
    ],
)
def test_call_after_a_possible_compensation_has_a_new_key_unless_strict(between, strict, keys, warnings, in_task):
    async def work(ctx, pay):
        with suppress(AgentBusError):
            first = ctx.step("pay", pay, ctx, "ann")
            await (asyncio.create_task(first) if in_task else first)
        await BETWEEN[between](ctx)
        await insist(ctx, pay, ctx, "ann")

    bank = Bank(ann=[TimeoutError] * 2)
    _, logged = run(work, bank, strict=strict, crash_at_call=2 if strict is False else 0)
    assert (len(bank.paid), len(logged)) == (keys, warnings)


def test_other_branches_and_other_retries_are_not_compensations():
    async def branch(ctx, pay, payee):
        with suppress(AgentBusError):
            await by_step(ctx, pay, payee)
        await asyncio.sleep(1 + 3 * "ab".index(payee))
        await by_step(ctx, pay, payee)
        await ctx.step("report", str, payee)

    async def work(ctx, pay):
        await asyncio.gather(*(branch(ctx, pay, payee) for payee in "ab"))
        for _ in range(2):
            await asyncio.gather(*(by_step(ctx, pay, payee) for payee in "cd"), return_exceptions=True)

    bank = Bank(**{payee: [TimeoutError] for payee in "abcd"})
    assert run(work, bank) == ("None", [])
    assert bank.paid == list("abcd")


@pytest.mark.parametrize(("strict", "paid", "warnings"), [(None, "ab", 1), (True, "a", 0)])
@pytest.mark.parametrize(
    "pay_next",
    [
        lambda ctx, pay: insist(ctx, pay, ctx),
        lambda ctx, pay: insist(ctx, ctx.step, "inner", pay, ctx),
    ],
)
def test_call_whose_subject_is_in_the_agent_has_a_new_key_unless_strict(pay_next, strict, paid, warnings):
    class Payroll(Bank):
        async def pay(self, ctx):
            await super().pay(ctx, "ab"[len(self.calls)])

    bank = Payroll(a=[TimeoutError])
    _, logged = run(pay_next, bank, strict=strict)
    assert (bank.paid, len(logged)) == (list(paid), warnings)


def test_retry_keeps_its_key_after_a_wrapped_timeout_and_after_a_result_that_cannot_be_stored():
    async def client(ctx, pay):
        try:
            return [await pay(ctx, "ann"), object()]
        except TimeoutError:
            raise RuntimeError("no connection")  # noqa: B904 - as some libraries do

    bank = Bank(ann=[TimeoutError])
    run(lambda ctx, pay: insist(ctx, client, ctx, pay), bank)
    assert (len(bank.calls), bank.paid) == (3, ["ann"])


def test_step_that_has_undone_its_request_sends_it_again_but_keeps_its_key():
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
    assert run(work, bank) == ("-5", [])
    assert bank.paid == ["ann"]


def test_step_that_polls_an_entity_gets_new_replies():
    async def poll(ctx):
        if not await credit(ctx, 0):
            raise TimeoutError("not yet")

    async def work(ctx, pay):
        with suppress(AgentBusError):
            await ctx.step("poll", poll, ctx)
        await credit(ctx, 5)
        await ctx.step("poll", poll, ctx)

    assert run(work, Bank()) == ("None", [])


async def saga(ctx, pay, wraps=False):
    await ctx.step("flight", pay, ctx, "flight")
    try:
        await ctx.step("hotel", pay, ctx, "hotel")
    except AgentBusError as error:
        await ctx.step("undo", pay, ctx, "undo")
        if wraps:
            raise ConnectionError(error.text) from error
        raise


async def nested_saga(ctx, pay):
    await ctx.step("trip", saga, ctx, pay)


def test_step_that_has_undone_its_inner_steps_starts_over():
    bank = Bank(hotel=[ConnectionError])
    run(lambda ctx, pay: insist(ctx, saga, ctx, pay), bank)
    assert bank.paid.count("flight") == 2


@pytest.mark.parametrize("work", [saga, nested_saga])
@pytest.mark.parametrize(("undo", "crash_at_call"), [([ConnectionError], 0), ([], 3)])
def test_strict_saga_completes_its_compensation_and_then_fails_for_good(work, undo, crash_at_call):
    bank = Bank(hotel=[ConnectionError], undo=list(undo))
    error, warnings = run(work, bank, strict=True, requests=3, crash_at_call=crash_at_call)
    assert (error.retryable, warnings) == (False, [])
    assert bank.calls == ["flight", "hotel", "undo", "undo"]


@pytest.mark.parametrize(("work", "strict", "warnings"), [(saga, None, 1), (nested_saga, None, 1), (saga, False, 0)])
def test_other_saga_repeats_the_step_that_has_ended_it(work, strict, warnings):
    bank = Bank(hotel=[ConnectionError])
    _, logged = run(work, bank, strict=strict, requests=2)
    assert bank.calls == ["flight", "hotel", "undo", "hotel"]
    assert ["strict_idempotency" in entry["event"] for entry in logged] == [True] * warnings


def test_followed_error_is_kept_although_the_error_of_the_turn_has_the_same_text():
    bank = Bank(hotel=[ConnectionError("down")])
    run(partial(saga, wraps=True), bank, requests=2)
    assert bank.calls == ["flight", "hotel", "undo"]


@pytest.mark.parametrize("strict", [None, True])
def test_reopened_turn_repeats_all_failed_steps_of_a_fan_out(strict):
    async def later(ctx, pay, payee):
        await asyncio.sleep(2 * "abcd".index(payee))
        await ctx.step("inner", pay, ctx, payee)

    async def work(ctx, pay):
        steps = [ctx.step("pay", later, ctx, pay, payee) for payee in "abcd"]
        for result in await asyncio.gather(*steps, return_exceptions=True):
            if result:
                raise result

    bank = Bank(a=[ConnectionError], c=[ConnectionError])
    assert run(work, bank, strict=strict, requests=2) == ("None", [])
    assert (bank.calls, bank.paid) == (list("abcdac"), list("abcd"))


@pytest.mark.parametrize(("payees", "expected_runs"), [("a", 1), ("", 2)])
def test_error_outside_the_steps_of_a_strict_turn_is_final_after_a_step(payees, expected_runs):
    runs = []

    async def work(ctx, pay):
        runs.append([await ctx.step("pay", pay, ctx, payee) for payee in payees])
        raise ConnectionError

    run(work, Bank(), strict=True, requests=2)
    assert len(runs) == expected_runs
